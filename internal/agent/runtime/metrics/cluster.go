package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/vzdump"
)

// collectMembers reports nothing without quorum, because the node would then take all others for offline.
func (m *Collector) collectMembers(out chan<- prometheus.Metric) {
	if !m.Quorate() {
		return
	}
	for _, n := range (state.Roster{Cache: m.Files.Cache}).Nodes() {
		out <- gauge("sauh_cluster_node_online", "Whether the member renews its lease, as this node sees it.",
			bit(m.Online(n.Name)), "node", n.Name)
	}
}

func (m *Collector) collectBackupJobs(out chan<- prometheus.Metric) {
	jobs, _ := m.BackupJobs() // `sauh doctor` reports a file that cannot be read
	for _, j := range jobs {
		if !j.Enabled {
			continue
		}
		out <- gauge("sauh_backup_job_last_success_timestamp_seconds",
			"Start of the job's latest run without a failure; 0 if none.", float64(j.LastSuccess), "id", j.ID)
		failed := j.LastStatus != "" && j.LastStatus != vzdump.StatusOK && j.LastStatus != vzdump.StatusRunning
		out <- gauge("sauh_backup_job_failed", "Whether the job's latest run has failed, or the job is invalid.",
			bit(failed || j.Err != nil), "id", j.ID)
	}
}

func (m *Collector) collectCertificates(out chan<- prometheus.Metric) {
	for name, cert := range m.Certificates() {
		if cert == nil {
			continue
		}
		out <- gauge("sauh_certificate_start_timestamp_seconds", "Start of the certificate's validity.",
			float64(cert.NotBefore.Unix()), "certificate", name)
		out <- gauge("sauh_certificate_expiry_timestamp_seconds", "End of the certificate's validity.",
			float64(cert.NotAfter.Unix()), "certificate", name)
	}
}
