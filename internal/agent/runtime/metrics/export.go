package metrics

import (
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
)

// recentSamples covers half an hour, as in Proxmox VE.
const recentSamples = int(30*time.Minute/sampleInterval) + 1

// column is a metric of Proxmox VE's export. Its value is the first of the fields that a sample has.
type column struct {
	name, fields string
	counter      bool
}

const columnCount = 17

func columns() [columnCount]column {
	return [...]column{
		{"uptime", "uptime", false},
		{"cpu_avg1", "loadavg", false},
		{"cpu_avg5", "load5", false},
		{"cpu_avg15", "load15", false},
		{"cpu_max", "maxcpu", false},
		{"cpu_current", "cpu", false},
		{"cpu_iowait", "iowait", false},
		{"mem_total", "memtotal maxmem", false},
		{"mem_used", "memused mem memhost", false},
		{"swap_total", "swaptotal", false},
		{"swap_used", "swapused", false},
		{"disk_total", "roottotal maxdisk total", false},
		{"disk_used", "rootused disk used", false},
		{"disk_read", "diskread", true},
		{"disk_write", "diskwrite", true},
		{"net_in", "netin", true},
		{"net_out", "netout", true},
	}
}

// record is a sample in the compact form in which it is kept for the export. A missing value is NaN.
type record struct {
	id     string
	at     int64
	values [columnCount]float64
}

// recordOf converts a sample. gauges are its values in the history.
func (m *Collector) recordOf(now time.Time, x sample, gauges map[string]float64) record {
	r := record{id: "node/" + m.Files.Node, at: now.Unix()}
	switch kind, id, _ := strings.Cut(x.name, "/"); kind {
	case "qemu":
		r.id = x.kind.Type() + "/" + id
	case "storage":
		r.id = "storage/" + m.Files.Node + "/" + id
	}
	for i, c := range columns() {
		if c.counter {
			r.values[i] = firstOf(c.fields, x.counters)
		} else {
			r.values[i] = firstOf(c.fields, gauges, x.current)
		}
	}
	return r
}

func firstOf(fields string, sources ...map[string]float64) float64 {
	for _, source := range sources {
		for field := range strings.FieldsSeq(fields) {
			if v, ok := source[field]; ok && !math.IsInf(v, 0) {
				return v
			}
		}
	}
	return math.NaN()
}

// ExportMetrics implements api.Measurements.
func (m *Collector) ExportMetrics(history bool, after int64) (out []api.ExportedMetric) {
	m.mu.Lock()
	recent := slices.Clone(m.recent)
	m.mu.Unlock()
	if !history {
		recent = recent[max(0, len(recent)-1):]
	}
	types := map[bool]string{false: "gauge", true: "derive"}
	for _, r := range slices.Concat(recent...) {
		for i, c := range columns() {
			if r.at > after && !math.IsNaN(r.values[i]) {
				out = append(out, api.ExportedMetric{
					ID: r.id, Metric: c.name, Timestamp: r.at, Type: types[c.counter], Value: r.values[i],
				})
			}
		}
	}
	return out
}

var guestPort = regexp.MustCompile(`^(?:tap|veth)([1-9]\d*)i(\d+)$`)

// GuestTraffic implements api.Measurements.
func (m *Collector) GuestTraffic() (out []api.NICTraffic, err error) {
	all, err := m.Traffic()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if port := guestPort.FindStringSubmatch(name); port != nil { // what the node sends, the guest receives
			out = append(out, api.NICTraffic{
				VMID: port[1], Dev: "net" + port[2], In: all[name].Sent, Out: all[name].Received,
			})
		}
	}
	return out, err
}
