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
	// Metrics serves the latest samples in the Prometheus text format.
	Metrics() http.Handler
}
