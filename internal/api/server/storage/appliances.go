package storage

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Appliances serves the metadata of OVA and OVF files.
type Appliances struct {
	appliances api.Appliances
}

// NewAppliances returns a handler that uses the given dependencies.
func NewAppliances(appliances api.Appliances) *Appliances {
	return &Appliances{appliances: appliances}
}

// Routes returns the routes that h serves.
func (h *Appliances) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/storage/{storage}/import-metadata", h.metadata,
			rest.Required(rest.Text("volume"))),
	}
}

func (h *Appliances) metadata(ctx context.Context, c *rest.Call) (any, error) {
	volid, err := volumeID(c)
	if err != nil {
		return nil, err
	}
	return h.appliances.ImportMetadata(ctx, volid)
}

// MayReadAppliance requires read access to the storage's import content, as in Proxmox VE.
func MayReadAppliance(c *rest.Call) error {
	return c.Caller.NeedAny("/storage/"+c.Args["storage"], "Datastore.Allocate", "Datastore.AllocateSpace",
		"Datastore.Audit")
}
