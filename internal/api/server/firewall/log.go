package firewall

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// logPage is the number of lines in a response if the request sets no limit.
const logPage = 50

// Log serves the firewall log of a node and of its guests.
type Log struct {
	log        api.FirewallLog
	checkOwner rest.OwnerCheck
}

// NewLog returns a handler that uses the given dependencies.
func NewLog(log api.FirewallLog, checkOwner rest.OwnerCheck) *Log {
	return &Log{log: log, checkOwner: checkOwner}
}

// Routes returns the log routes.
func (h *Log) Routes() []rest.Route {
	return []rest.Route{
		rest.WithSchemaParams(rest.OnNode("GET /nodes/{node}/firewall/log", h.read)),
		rest.WithSchemaParams(rest.OnNode("GET /nodes/{node}/qemu/{vmid}/firewall/log", h.read)),
		rest.WithSchemaParams(rest.OnNode("GET /nodes/{node}/lxc/{vmid}/firewall/log", h.read)),
	}
}

func (h *Log) read(ctx context.Context, c *rest.Call) (_ any, err error) {
	var id model.VMID
	if c.Args.Has("vmid") {
		if id, err = h.checkOwner(ctx, c); err != nil {
			return nil, err
		}
	}
	entries, err := h.log.Packets(id)
	since, until := c.Args.Int("since", 0), c.Args.Int("until", 0)
	entries = slices.DeleteFunc(entries, func(e firewall.LogEntry) bool {
		return e.Time.Unix() < since || until > 0 && e.Time.Unix() > until
	})
	return rest.LogPage(entries, c.Args, logPage, func(e firewall.LogEntry) string { return e.Text }), err
}
