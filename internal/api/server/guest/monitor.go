package guest

import (
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Monitor serves the QEMU monitor, key presses and screenshots.
type Monitor struct {
	monitor    api.Monitor
	reads      *rest.Limiter
	checkOwner rest.OwnerCheck
}

// NewMonitor returns a handler that uses the given dependencies.
func NewMonitor(monitor api.Monitor, reads *rest.Limiter, checkOwner rest.OwnerCheck) *Monitor {
	return &Monitor{monitor: monitor, reads: reads, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Monitor) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("PUT /nodes/{node}/qemu/{vmid}/sendkey", h.guestSendKey,
			rest.Required(rest.Secret(rest.Text("key"))),
			rest.Flag("skiplock")),
		rest.OnNode("POST /nodes/{node}/qemu/{vmid}/monitor", h.guestMonitor,
			rest.Required(rest.Secret(rest.Text("command")))),
		rest.OnNode("GET /sauh/nodes/{node}/qemu/{vmid}/showcmd", h.guestCommandLine, rest.Text("snapshot")),
		rest.WithLimiter(h.reads, rest.OnNode("GET /sauh/nodes/{node}/qemu/{vmid}/screenshot", h.guestScreenshot)),
	}
}

func (h *Monitor) guestSendKey(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	keys := splitKeys(c.Args["key"])
	if keys == nil {
		return nil, rest.InvalidParam("key",
			"%q is not a valid key; use a name such as ret, or a combination such as ctrl-alt-delete", c.Args["key"])
	}
	return nil, h.monitor.SendKeys(ctx, id, keys)
}

func (h *Monitor) guestMonitor(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.monitor.Monitor(ctx, id, c.Args["command"])
}

func (h *Monitor) guestCommandLine(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.monitor.CommandLine(ctx, id, c.Args["snapshot"])
}

func (h *Monitor) guestScreenshot(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	png, err := h.monitor.Screenshot(ctx, id)
	return rest.Object{"png": png}, err
}

// splitKeys splits "ctrl-alt-delete". It returns nil if a part is empty.
func splitKeys(s string) []string {
	keys := strings.Split(s, "-")
	if slices.Contains(keys, "") {
		return nil
	}
	return keys
}
