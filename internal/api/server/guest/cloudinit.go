package guest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// CloudInit serves the cloud-init drives of guests.
type CloudInit struct {
	cloudInit  api.CloudInit
	checkOwner rest.OwnerCheck
}

// NewCloudInit returns a handler that uses the given dependencies.
func NewCloudInit(cloudInit api.CloudInit, checkOwner rest.OwnerCheck) *CloudInit {
	return &CloudInit{cloudInit: cloudInit, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *CloudInit) Routes() []rest.Route {
	const base = "/nodes/{node}/qemu/{vmid}/cloudinit"
	return []rest.Route{
		rest.OnNode("GET "+base, h.cloudInitRows),
		rest.OnNode("PUT "+base, h.cloudInitRegenerate),
		rest.OnNode("GET "+base+"/dump", h.cloudInitText, rest.Required(rest.OneOf("type", "user", "network", "meta"))),
	}
}

func (h *CloudInit) cloudInitRows(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	rows, err := h.cloudInit.CloudInitRows(ctx, id)
	out := []rest.Object{}
	for _, r := range rows {
		o := rest.Object{"key": r.Key}
		if r.Value != "" {
			o["value"] = r.Value
		}
		if r.Pending != "" {
			o["pending"] = r.Pending
		}
		if r.Delete {
			o["delete"] = 1
		}
		out = append(out, o)
	}
	return out, err
}

func (h *CloudInit) cloudInitRegenerate(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, h.cloudInit.RegenerateCloudInit(ctx, id)
}

func (h *CloudInit) cloudInitText(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	return h.cloudInit.CloudInitText(ctx, id, c.Args["type"])
}
