package metrics

import (
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"sauh.dev/sauh/internal/host/sys"
)

// metric maps a field of a sample to a Prometheus metric.
type metric struct{ field, name, help string }

// metricsOf returns the label names and metrics of a node, a guest ("qemu") or a storage.
func metricsOf(kind string) (labels []string, all []metric) {
	switch kind {
	case "qemu":
		return []string{"vmid", "name"}, []metric{
			{"cpu", "sauh_guest_cpu_seconds_total", "CPU time used by the guest process."},
			{"maxcpu", "sauh_guest_cpus", "Number of vCPUs of the guest."},
			{"memhost", "sauh_guest_memory_used_bytes", "Host memory used by the guest process."},
			{"maxmem", "sauh_guest_memory_size_bytes", "Maximum memory of the guest."},
			{"netin", "sauh_guest_network_receive_bytes_total", "Bytes received by the guest's NICs."},
			{"netout", "sauh_guest_network_transmit_bytes_total", "Bytes sent by the guest's NICs."},
			{"diskread", "sauh_guest_disk_read_bytes_total", "Bytes read from the guest's disks."},
			{"diskwrite", "sauh_guest_disk_written_bytes_total", "Bytes written to the guest's disks."},
		}
	case "storage":
		return []string{"storage"}, []metric{
			{"total", "sauh_storage_size_bytes", "Total size of the storage."},
			{"used", "sauh_storage_used_bytes", "Used space on the storage."},
		}
	}
	return nil, []metric{
		{"cpu", "sauh_node_cpu_seconds_total", "Busy CPU time of the node."},
		{"iowait", "sauh_node_iowait_seconds_total", "CPU time the node spent waiting for I/O."},
		{"maxcpu", "sauh_node_cpus", "Number of CPUs of the node."},
		{"loadavg", "sauh_node_load1", "One-minute load average."},
		{"memtotal", "sauh_node_memory_size_bytes", "Total memory of the node."},
		{"memused", "sauh_node_memory_used_bytes", "Used memory of the node (total minus available)."},
		{"swaptotal", "sauh_node_swap_size_bytes", "Total swap space of the node."},
		{"swapused", "sauh_node_swap_used_bytes", "Used swap space of the node."},
		{"roottotal", "sauh_node_root_size_bytes", "Total size of the node's root file system."},
		{"rootused", "sauh_node_root_used_bytes", "Used space on the node's root file system."},
		{"netin", "sauh_node_network_receive_bytes_total", "Bytes received by the node's NICs."},
		{"netout", "sauh_node_network_transmit_bytes_total", "Bytes sent by the node's NICs."},
	}
}

// Metrics implements api.Measurements. It serves the latest samples and the process's own metrics, including those of
// the embedded etcd.
func (m *Collector) Metrics() http.Handler {
	own := prometheus.NewRegistry()
	own.MustRegister(m)
	return promhttp.HandlerFor(prometheus.Gatherers{own, prometheus.DefaultGatherer}, promhttp.HandlerOpts{
		ErrorHandling: promhttp.ContinueOnError,
	})
}

// Describe implements prometheus.Collector. It sends nothing, because the set of metrics depends on the guests and
// storages.
func (m *Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (m *Collector) Collect(out chan<- prometheus.Metric) {
	send := func(name, help string, kind prometheus.ValueType, v float64, labels, values []string) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, labels, nil), kind, v, values...)
	}
	boolValue := map[bool]float64{true: 1}
	send("sauh_build_info", "Version of the running agent.", prometheus.GaugeValue, 1, []string{"version"},
		[]string{m.Version})
	send("sauh_cluster_quorate", "Whether this node has quorum, which is required for changes.", prometheus.GaugeValue,
		boolValue[m.Quorate()], nil, nil)
	m.collectMembers(out)
	m.collectBackupJobs(out)
	m.collectCertificates(out)
	m.collectSurvey(out)
	m.collectScheduledReplicas(out)
	m.collectReplicas(out)
	m.collectHA(out)
	m.collectHeartbeats(out)
	if merged, err := sys.DefaultKSM.Read(); err == nil { // not every kernel has it
		send("sauh_node_merging", "Whether KSM is active.", prometheus.GaugeValue, boolValue[merged.Active], nil, nil)
		send("sauh_node_merging_saved_bytes", "Memory saved by KSM.", prometheus.GaugeValue, float64(merged.Saved), nil,
			nil)
		send("sauh_node_merging_passes_total", "Number of full KSM scans.", prometheus.CounterValue,
			float64(merged.Passes), nil, nil)
	}
	m.mu.Lock()
	all := m.last
	m.mu.Unlock()
	for _, x := range all {
		kind, _, _ := strings.Cut(x.name, "/")
		labels, metrics := metricsOf(kind)
		switch kind {
		case "qemu":
			send("sauh_guest_up", "Whether the guest process is running.", prometheus.GaugeValue, boolValue[x.up],
				labels,
				x.labels)
			send("sauh_guest_info", "Type of the guest: qemu or lxc.", prometheus.GaugeValue, 1,
				append(labels, "type"), slices.Concat(x.labels, []string{x.kind.Type()}))
		case "storage":
			send("sauh_storage_up", "Whether the storage is reachable from this node.", prometheus.GaugeValue,
				boolValue[x.up],
				labels, x.labels)
		}
		if !x.up {
			continue
		}
		for _, f := range metrics {
			if v, ok := x.gauges[f.field]; ok {
				send(f.name, f.help, prometheus.GaugeValue, v, labels, x.labels)
			} else if v, ok := x.counters[f.field]; ok {
				send(f.name, f.help, prometheus.CounterValue, v, labels, x.labels)
			}
		}
	}
}
