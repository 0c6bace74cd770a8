package metrics

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

const failuresHelp = "Failures since the replica was last in sync."

// collectScheduledReplicas reports the scheduled replication jobs of this node's guests, unless they are idle.
func (m *Collector) collectScheduledReplicas(out chan<- prometheus.Metric) {
	jobs, _, _ := m.Replications(context.Background()) // it reads only the store cache; `sauh doctor` reports an error
	for _, j := range jobs {
		if j.Source != m.Files.Node || j.Synchronous() || j.IdleReason != "" {
			continue
		}
		labels := []string{"id", j.ID, "vmid", j.Guest.String()}
		out <- gauge("sauh_replication_failures", failuresHelp, float64(j.State.Failures), labels...)
		out <- gauge("sauh_replication_last_sync_timestamp_seconds", "Time of the scheduled replica's data; 0 if none.",
			float64(j.State.Sync), labels...)
		if j.Next > 0 {
			out <- gauge("sauh_replication_next_sync_timestamp_seconds", "When the next sync is due.", float64(j.Next),
				labels...)
		}
	}
}

// collectReplicas reports the enabled synchronous replication jobs of this node's guests.
func (m *Collector) collectReplicas(out chan<- prometheus.Metric) {
	snap, boolValue := m.Files.Cache.Snapshot(), map[bool]float64{true: 1}
	// `sauh doctor` reports the error
	jobs, _ := storecache.Decode(snap, state.ReplicationCfgKey, pveconf.ParseReplications)
	for _, job := range jobs.Value {
		_, own := state.GuestOn(snap, m.Files.Node, job.Guest)
		if !own || !job.Synchronous || job.Disable || job.Remove != "" {
			continue
		}
		// A job without a valid record counts as not in sync.
		record, _ := storecache.Get[replica.Record](snap, model.ReplicationPrefix+job.ID)
		send := func(name, help string, v float64) {
			desc := prometheus.NewDesc(name, help, []string{"id", "vmid"}, nil)
			out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, job.ID, job.Guest.String())
		}
		r := record.Value
		send("sauh_replication_in_sync", "Whether the synchronous replica has every acknowledged write.",
			boolValue[replica.Current(r, m.Files.Node)])
		send("sauh_replication_paused", "Whether strict mode has paused the guest.", boolValue[r.Synchronous.Paused])
		send("sauh_replication_failures", failuresHelp, float64(r.Failures))
	}
}
