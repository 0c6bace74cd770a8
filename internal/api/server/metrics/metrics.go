package metrics

import (
	"context"
	"math"
	"net/http"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/rrd"
)

// Handler serves Prometheus metrics and the history of nodes, guests and storages.
type Handler struct {
	measurements api.Measurements
	cluster      api.Cluster
	members      *rest.Members
	checkOwner   rest.OwnerCheck
}

// New returns a handler that uses the given dependencies.
func New(
	measurements api.Measurements, cluster api.Cluster, members *rest.Members, checkOwner rest.OwnerCheck,
) *Handler {
	return &Handler{measurements: measurements, cluster: cluster, members: members, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Handler) Routes() []rest.Route {
	metrics := rest.Handle("GET /sauh/"+rest.MetricsPath, nil)
	metrics.Stream = func(w http.ResponseWriter, r *http.Request, _ *rest.Call) error {
		h.measurements.Metrics().ServeHTTP(w, r)
		return nil
	}
	history := func(
		path string, do func(ctx context.Context, c *rest.Call, f rrd.Frame, useMax bool) ([]rrd.Row, error),
		more ...string,
	) rest.Route {
		frames := rest.OneOf("timeframe", append([]string{"hour", "day", "week", "month", "year"}, more...)...)
		return rest.OnNode("GET /nodes/{node}"+path+"/rrddata", func(ctx context.Context, c *rest.Call) (any, error) {
			rows, err := do(ctx, c, rrd.Frames()[c.Args["timeframe"]], c.Args["cf"] == "MAX")
			return historyRows(rows), err
		}, rest.NoSchema(rest.Required(frames)), rest.OneOf("cf", "AVERAGE", "MAX"))
	}
	return []rest.Route{
		metrics,
		rest.Handle("GET "+exportPath, h.export, rest.Flag("history"), rest.Flag("local-only"), rest.Text("node-list"),
			rest.Count("start-time")),
		rest.OnNode("GET /nodes/{node}/netstat", func(context.Context, *rest.Call) (any, error) {
			return rest.OrEmpty(h.measurements.GuestTraffic())
		}),
		history("", func(_ context.Context, _ *rest.Call, f rrd.Frame, useMax bool) ([]rrd.Row, error) {
			return h.measurements.NodeHistory(f, useMax), nil
		}, "decade", "minute"),
		history("/qemu/{vmid}", h.guestHistory, "minute"),
		history("/lxc/{vmid}", h.guestHistory, "minute"),
		history("/storage/{storage}", func(
			_ context.Context, c *rest.Call, f rrd.Frame, useMax bool,
		) ([]rrd.Row, error) {
			return h.measurements.StorageHistory(c.Args["storage"], f, useMax)
		}, "minute"),
	}
}

func (h *Handler) guestHistory(ctx context.Context, c *rest.Call, f rrd.Frame, useMax bool) ([]rrd.Row, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.measurements.GuestHistory(id, f, useMax), nil
}

func historyRows(rows []rrd.Row) []rest.Object {
	out := make([]rest.Object, len(rows))
	for i, r := range rows {
		o := rest.Object{"time": r.At}
		for name, v := range r.Values {
			if o[name] = float32(v); v == math.Trunc(v) && math.Abs(v) < 1<<53 {
				o[name] = int64(v)
			}
		}
		out[i] = o
	}
	return out
}
