package api

import (
	"context"
	"math"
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

// metricsPath is where Prometheus looks, outside of the API.
const metricsPath = "metrics"

func (s *server) measurementRoutes() []route {
	metrics := here("GET /sauh/"+metricsPath, nil)
	metrics.stream = func(w http.ResponseWriter, r *http.Request, _ *call) error {
		s.b.Measurements.Metrics().ServeHTTP(w, r)
		return nil
	}
	history := func(path string, do func(ctx context.Context, c *call, f rrd.Frame, greatest bool) ([]rrd.Row, error), more ...string) route {
		frames := oneOf("timeframe", append([]string{"hour", "day", "week", "month", "year"}, more...)...)
		return onNode("GET /nodes/{node}"+path+"/rrddata", func(ctx context.Context, c *call) (any, error) {
			rows, err := do(ctx, c, rrd.Frames()[c.args["timeframe"]], c.args["cf"] == "MAX")
			return historyRows(rows), err
		}, ours(required(frames)), oneOf("cf", "AVERAGE", "MAX"))
	}
	return []route{
		metrics,
		history("", func(_ context.Context, _ *call, f rrd.Frame, greatest bool) ([]rrd.Row, error) {
			return s.b.Measurements.NodeHistory(f, greatest), nil
		}, "decade", "minute"),
		history("/qemu/{vmid}", func(ctx context.Context, c *call, f rrd.Frame, greatest bool) ([]rrd.Row, error) {
			id, err := s.owned(ctx, c)
			if err != nil {
				return nil, err
			}
			return s.b.Measurements.GuestHistory(id, f, greatest), nil
		}, "minute"),
		history("/storage/{storage}", func(_ context.Context, c *call, f rrd.Frame, greatest bool) ([]rrd.Row, error) {
			return s.b.Measurements.StorageHistory(c.args["storage"], f, greatest)
		}, "minute"),
	}
}

func historyRows(rows []rrd.Row) []obj {
	out := make([]obj, len(rows))
	for i, r := range rows {
		o := obj{"time": r.At}
		for name, v := range r.Values {
			if o[name] = float32(v); v == math.Trunc(v) && math.Abs(v) < 1<<53 {
				o[name] = int64(v)
			}
		}
		out[i] = o
	}
	return out
}
