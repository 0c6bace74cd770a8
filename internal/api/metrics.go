package api

import (
	"net/http"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
)

// Measurements are what this node measured of itself, its guests and its storages.
type Measurements interface {
	// NodeHistory gives the steps of a frame: averages, or the greatest values. What was never measured has steps without values.
	NodeHistory(f rrd.Frame, greatest bool) []rrd.Row
	GuestHistory(id model.VMID, f rrd.Frame, greatest bool) []rrd.Row
	// StorageHistory gives model.ErrNotFound for a storage that is not configured.
	StorageHistory(storage string, f rrd.Frame, greatest bool) ([]rrd.Row, error)
	// Metrics serves what was measured last in the text format of Prometheus.
	Metrics() http.Handler
}
