package guest

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/textfile"
)

// importTimeout leaves time to check the tables of several large images.
const importTimeout = 5 * time.Minute

// Import serves the import of guests whose disks already exist.
type Import struct {
	imports   api.GuestImport
	firewalls api.Firewalls
}

// NewImport returns a handler that uses the given dependencies.
func NewImport(imports api.GuestImport, firewalls api.Firewalls) *Import {
	return &Import{imports: imports, firewalls: firewalls}
}

// Routes returns the routes that h serves.
func (h *Import) Routes() []rest.Route {
	const path = "/sauh/nodes/{node}/import/{vmid}"
	return []rest.Route{
		rest.WithTimeout(importTimeout, rest.OnNode("POST "+path+"/check", func(
			ctx context.Context, c *rest.Call,
		) (any, error) {
			return h.imports.CheckImport(ctx, c.Args.VMID(), []byte(c.Args["config"]))
		}, rest.Required(rest.Secret(rest.Text("config"))))),
		rest.WithTimeout(importTimeout, rest.OnNode("POST "+path, func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.imports.ImportGuest(ctx, c.Args.VMID(), []byte(c.Args["config"]))
		}, rest.Required(rest.Secret(rest.Text("config"))))),
		rest.OnNode("PUT "+path+"/firewall", h.importFirewall, rest.Required(rest.Secret(rest.Text("config")))),
	}
}

func (h *Import) importFirewall(ctx context.Context, c *rest.Call) (any, error) {
	text, err := textfile.Clean([]byte(c.Args["config"]))
	if err != nil {
		return nil, err
	}
	if err := limits.CheckFile(model.ConfigPrefix+"firewall/"+c.Args.VMID().String()+".fw", nil, text); err != nil {
		return nil, err
	}
	file, err := firewall.Parse(firewall.OfGuest, text)
	if err != nil {
		return nil, err
	}
	return nil, h.firewalls.EditFirewall(ctx, firewall.Owner{VMID: c.Args.VMID()}, "", func(f *firewall.File) error {
		*f = *file
		return nil
	})
}
