package api

import (
	"net/http"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
)

// Measurements provides the metrics that this node has collected for itself, its guests and its storages.
type Measurements interface {
	// NodeHistory returns one row for each step of a time frame, with averages or, if useMax is set, maxima. Steps
	// without samples have no values.
	NodeHistory(f rrd.Frame, useMax bool) []rrd.Row
	GuestHistory(id model.VMID, f rrd.Frame, useMax bool) []rrd.Row
	// StorageHistory returns model.ErrNotFound for a storage that is not configured.
	StorageHistory(storage string, f rrd.Frame, useMax bool) ([]rrd.Row, error)
	// ExportMetrics returns this node's latest samples or, with history, those of the last half hour, oldest first. It
	// omits those up to the Unix time after.
	ExportMetrics(history bool, after int64) []ExportedMetric
	// GuestTraffic returns the counters of the guests' NICs on this node.
	GuestTraffic() ([]NICTraffic, error)
	// Metrics serves the latest samples in the Prometheus text format.
	Metrics() http.Handler
}

// ExportedMetric is one value of GET /cluster/metrics/export.
type ExportedMetric struct {
	ID        string  `json:"id"` // "node/n1", "qemu/100", "lxc/101" or "storage/n1/nas"
	Metric    string  `json:"metric"`
	Timestamp int64   `json:"timestamp"`
	Type      string  `json:"type"` // "gauge", or "derive" for a counter
	Value     float64 `json:"value"`
}

// NICTraffic has the bytes that a guest's NIC has received and sent.
type NICTraffic struct {
	VMID string `json:"vmid"` // a string, as in Proxmox VE
	Dev  string `json:"dev"`  // "net0"
	In   int64  `json:"in"`
	Out  int64  `json:"out"`
}
