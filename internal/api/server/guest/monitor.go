package api

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// Monitor speaks with the QEMU of a guest of this node, in a person's place.
type Monitor interface {
	// SendKeys presses keys together and lets them go, "ctrl", "alt", "delete", by QEMU's names.
	SendKeys(ctx context.Context, id model.VMID, keys []string) error
	// Screenshot is what the guest's first display shows, as a PNG.
	Screenshot(ctx context.Context, id model.VMID) ([]byte, error)
	// Monitor carries out a line of QEMU's own command language and returns what that prints.
	Monitor(ctx context.Context, id model.VMID, line string) (string, error)
}

func (s *server) monitorRoutes() []route {
	return []route{
		onNode("PUT /nodes/{node}/qemu/{vmid}/sendkey", s.guestSendKey, required(text("key")), flag("skiplock")),
		onNode("POST /nodes/{node}/qemu/{vmid}/monitor", s.guestMonitor, required(text("command"))),
		long(&s.turns, onNode("GET /sauh/nodes/{node}/qemu/{vmid}/screenshot", s.guestScreenshot)),
	}
}

func (s *server) guestSendKey(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	keys := splitKeys(c.args["key"])
	if keys == nil {
		return nil, invalidParam("key", "%q is no key: write ret, or several that are pressed together as ctrl-alt-delete", c.args["key"])
	}
	return nil, s.b.Monitor.SendKeys(ctx, id, keys)
}

func (s *server) guestMonitor(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return s.b.Monitor.Monitor(ctx, id, c.args["command"])
}

func (s *server) guestScreenshot(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	png, err := s.b.Monitor.Screenshot(ctx, id)
	return obj{"png": png}, err
}

// splitKeys takes "ctrl-alt-delete" apart; nil if a part is missing.
func splitKeys(s string) []string {
	keys := strings.Split(s, "-")
	for _, k := range keys {
		if k == "" {
			return nil
		}
	}
	return keys
}
