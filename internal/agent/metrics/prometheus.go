package metrics

import (
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"sauh.dev/sauh/internal/host/sys"
)

// metric is a field of a reading as Prometheus gets it.
type metric struct{ field, name, help string }

// metricsOf are the metrics of a node, a guest ("qemu") or a storage, and the labels that tell one from another.
func metricsOf(kind string) (labels []string, all []metric) {
	switch kind {
	case "qemu":
		return []string{"vmid", "name"}, []metric{
			{"cpu", "sauh_guest_cpu_seconds_total", "Processor time that the guest's process used."},
			{"maxcpu", "sauh_guest_cpus", "Processors that the guest has."},
			{"memhost", "sauh_guest_memory_used_bytes", "Memory of the node that the guest's process has."},
			{"maxmem", "sauh_guest_memory_size_bytes", "Memory that the guest may have."},
			{"netin", "sauh_guest_network_receive_bytes_total", "Bytes that the guest's network cards received."},
			{"netout", "sauh_guest_network_transmit_bytes_total", "Bytes that the guest's network cards sent."},
			{"diskread", "sauh_guest_disk_read_bytes_total", "Bytes that the guest read from its disks."},
			{"diskwrite", "sauh_guest_disk_written_bytes_total", "Bytes that the guest wrote to its disks."},
		}
	case "storage":
		return []string{"storage"}, []metric{
			{"total", "sauh_storage_size_bytes", "Space on the storage."},
			{"used", "sauh_storage_used_bytes", "Space on the storage that is used."},
		}
	}
	return nil, []metric{
		{"cpu", "sauh_node_cpu_seconds_total", "Time that the node's processors were busy."},
		{"iowait", "sauh_node_iowait_seconds_total", "Time that the node's processors were idle while something waited for a disk."},
		{"maxcpu", "sauh_node_cpus", "Processors of the node."},
		{"loadavg", "sauh_node_load1", "Load average over a minute."},
		{"memtotal", "sauh_node_memory_size_bytes", "Memory of the node."},
		{"memused", "sauh_node_memory_used_bytes", "Memory of the node that is not available."},
		{"swaptotal", "sauh_node_swap_size_bytes", "Swap space of the node."},
		{"swapused", "sauh_node_swap_used_bytes", "Swap space that is used."},
		{"roottotal", "sauh_node_root_size_bytes", "Space on the node's root file system."},
		{"rootused", "sauh_node_root_used_bytes", "Space on the node's root file system that is used."},
		{"netin", "sauh_node_network_receive_bytes_total", "Bytes that the node's network cards received."},
		{"netout", "sauh_node_network_transmit_bytes_total", "Bytes that the node's network cards sent."},
	}
}

// Metrics implements api.Measurements: the last reading, and what the process tells of itself, its store included.
func (m *Collector) Metrics() http.Handler {
	own := prometheus.NewRegistry()
	own.MustRegister(m)
	return promhttp.HandlerFor(prometheus.Gatherers{own, prometheus.DefaultGatherer}, promhttp.HandlerOpts{ErrorHandling: promhttp.ContinueOnError})
}

// Describe implements prometheus.Collector. There are as many metrics as guests and storages, so none is promised.
func (m *Collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (m *Collector) Collect(out chan<- prometheus.Metric) {
	send := func(name, help string, kind prometheus.ValueType, v float64, labels, values []string) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, labels, nil), kind, v, values...)
	}
	is := map[bool]float64{true: 1}
	send("sauh_build_info", "The version that runs.", prometheus.GaugeValue, 1, []string{"version"}, []string{m.Version})
	send("sauh_cluster_quorate", "Whether this node sees a majority, without which nothing can be changed.", prometheus.GaugeValue, is[m.Quorate()], nil, nil)
	if merged, err := sys.DefaultKSM.Read(); err == nil { // not every kernel has it
		send("sauh_node_merging", "Whether the kernel looks for equal memory.", prometheus.GaugeValue, is[merged.Active], nil, nil)
		send("sauh_node_merging_saved_bytes", "Memory that is not needed because equal pages are kept once.", prometheus.GaugeValue, float64(merged.Saved), nil, nil)
		send("sauh_node_merging_passes_total", "How often all memory was looked through.", prometheus.CounterValue, float64(merged.Passes), nil, nil)
	}
	m.mu.Lock()
	all := m.last
	m.mu.Unlock()
	for _, x := range all {
		kind, _, _ := strings.Cut(x.name, "/")
		labels, metrics := metricsOf(kind)
		switch kind {
		case "qemu":
			send("sauh_guest_up", "Whether the guest has a process.", prometheus.GaugeValue, is[x.up], labels, x.labels)
		case "storage":
			send("sauh_storage_up", "Whether the storage answers this node.", prometheus.GaugeValue, is[x.up], labels, x.labels)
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
