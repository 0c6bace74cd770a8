package guest

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// importTimeout leaves time to check the tables of several large images.
const importTimeout = 5 * time.Minute

// Import serves the import of guests whose disks already exist.
type Import struct {
	imports api.GuestImport
}

// NewImport returns a handler that uses the given dependencies.
func NewImport(imports api.GuestImport) *Import {
	return &Import{imports: imports}
}

// Routes returns the routes that h serves.
func (h *Import) Routes() []rest.Route {
	const path = "/sauh/nodes/{node}/import/{vmid}"
	return []rest.Route{
		rest.WithTimeout(importTimeout, rest.OnNode("POST "+path+"/check", func(ctx context.Context, c *rest.Call) (any, error) {
			return h.imports.CheckImport(ctx, c.Args.VMID(), []byte(c.Args["config"]))
		}, rest.Required(rest.Text("config")))),
		rest.WithTimeout(importTimeout, rest.OnNode("POST "+path, func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.imports.ImportGuest(ctx, c.Args.VMID(), []byte(c.Args["config"]))
		}, rest.Required(rest.Text("config")))),
	}
}
