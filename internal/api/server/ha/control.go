package ha

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Upper bounds for the stop timeout and the disarm duration.
const (
	maxStop   = 24 * time.Hour
	maxDisarm = 30 * 24 * time.Hour
)

// Control serves maintenance mode, disarming, node labels and node shutdown.
type Control struct {
	nodes    api.HANodes
	services api.HAServices
	members  *rest.Members
}

// NewControl returns a handler that uses the given dependencies.
func NewControl(nodes api.HANodes, services api.HAServices, members *rest.Members) *Control {
	return &Control{nodes: nodes, services: services, members: members}
}

// Routes returns the routes that h serves.
func (h *Control) Routes() []rest.Route {
	modes := []string{"freeze", "ignore"}
	disarm := rest.Integer("for", 1, int64(maxDisarm/time.Second))
	return []rest.Route{
		rest.Handle("POST /cluster/ha/status/arm-ha", func(ctx context.Context, _ *rest.Call) (any, error) {
			return nil, h.nodes.Arm(ctx, "")
		}),
		rest.Handle("POST /cluster/ha/status/disarm-ha", h.haDisarm,
			rest.Required(rest.OneOf("resource-mode", modes...)), disarm),
		rest.Handle("POST /sauh/ha/resources/{sid}/stop", h.haStop,
			rest.Required(rest.Integer("timeout", 0, int64(maxStop/time.Second)))),
		rest.Handle("PUT /sauh/ha/nodes/{node}/maintenance", h.haMaintenance(true)),
		rest.Handle("DELETE /sauh/ha/nodes/{node}/maintenance", h.haMaintenance(false)),
		rest.Handle("PUT /sauh/ha/nodes/{node}/disarm", h.haDisarm,
			rest.Required(rest.OneOf("resource-mode", modes...)), disarm),
		rest.Handle("DELETE /sauh/ha/nodes/{node}/disarm", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.nodes.Arm(ctx, h.members.Named(c))
		}),
		rest.Handle("PUT /sauh/ha/nodes/{node}/labels", h.haLabel, rest.Text("rack"), rest.Text("site")),
		rest.OnNode("POST /nodes/{node}/status", h.nodeCommand,
			rest.Required(rest.OneOf("command", "reboot", "shutdown"))),
		rest.Handle("POST /sauh/drain", h.drain, rest.Flag("reboot")),
	}
}

func (h *Control) haDisarm(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.nodes.Disarm(ctx, api.HADisarm{
		Mode: c.Args["resource-mode"], Node: h.members.Named(c), For: time.Duration(c.Args.Int("for", 0)) * time.Second,
	})
}

// haStop has no default timeout, so that an omitted one cannot power the guest off.
func (h *Control) haStop(ctx context.Context, c *rest.Call) (any, error) {
	sid, err := parseSID(c.Args["sid"])
	if err != nil {
		return nil, err
	}
	timeout := time.Duration(c.Args.Int("timeout", 0)) * time.Second
	return nil, h.services.StopService(ctx, sid, timeout)
}

func (h *Control) haMaintenance(on bool) rest.Handler {
	return func(ctx context.Context, c *rest.Call) (any, error) {
		return nil, h.nodes.Maintenance(ctx, h.members.Named(c), on)
	}
}

func (h *Control) haLabel(ctx context.Context, c *rest.Call) (any, error) {
	var rack, site *string
	if v, ok := c.Args["rack"]; ok {
		rack = &v
	}
	if v, ok := c.Args["site"]; ok {
		site = &v
	}
	return nil, h.nodes.Label(ctx, h.members.Named(c), rack, site)
}

func (h *Control) nodeCommand(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.nodes.ShutdownNode(ctx, c.Args["command"] == "reboot")
}

// drain responds when this node may be powered off, which can take as long as its guests' migrations.
func (h *Control) drain(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.nodes.DrainNode(ctx, c.Args.Bool("reboot"))
}
