package guest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Features serves what a guest's disks support.
type Features struct {
	features   api.GuestFeatures
	checkOwner rest.OwnerCheck
}

// NewFeatures returns a handler that uses the given dependencies.
func NewFeatures(features api.GuestFeatures, checkOwner rest.OwnerCheck) *Features {
	return &Features{features: features, checkOwner: checkOwner}
}

// Routes returns the routes that h serves.
func (h *Features) Routes() []rest.Route {
	return rest.ForBothKinds(
		rest.OnNode("GET /nodes/{node}/qemu/{vmid}/feature", h.feature,
			rest.Required(rest.OneOf("feature", "snapshot", "clone", "copy")), rest.Text("snapname")),
	)
}

// feature has the field reason in addition to those of Proxmox VE.
func (h *Features) feature(ctx context.Context, c *rest.Call) (any, error) {
	id, err := h.checkOwner(ctx, c)
	if err != nil {
		return nil, err
	}
	snapshot := c.Args["snapname"]
	if snapshot == "current" { // the name of the guest's present state in the snapshot list
		snapshot = ""
	}
	f, err := h.features.Feature(ctx, id, c.Args["feature"], snapshot)
	if err != nil {
		return nil, err
	}
	o := rest.Object{"hasFeature": rest.Bit(f.Reason == ""), "nodes": f.Nodes}
	if f.Reason != "" {
		o["reason"] = f.Reason
	}
	return o, nil
}
