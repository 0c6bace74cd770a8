// Package images serves the image catalog, its sources, Proxmox VE's template list and pulls from OCI registries.
package images

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/catalog"
)

const allocateTemplate = "Datastore.AllocateTemplate"

// Checks returns the permission checks of the routes that Proxmox VE does not have. A source decides what the guests of
// all users run, so changing one requires Sys.Modify on /.
func Checks() map[string]access.Check {
	modify := access.Needs{Path: "/", Privileges: []string{"Sys.Modify"}}
	return map[string]access.Check{
		// and, for each downloaded copy, access to its storage
		"GET /sauh/images":                    access.LoggedIn{},
		"POST /sauh/nodes/{node}/images/pull": access.LoggedIn{}, // and allocateTemplate on the storage

		"POST /sauh/nodes/{node}/images/update": access.Needs{
			Path: "/nodes/{node}", Privileges: []string{"Sys.Modify"},
		},

		"GET " + sources:                access.Needs{Path: "/", Privileges: []string{"Sys.Audit"}},
		"POST " + sources:               modify,
		"PUT " + sources + "/{name}":    modify,
		"DELETE " + sources + "/{name}": modify,
	}
}

// Catalog serves images and templates.
type Catalog struct {
	images api.Images
}

// New returns a handler that uses the given dependencies.
func New(images api.Images) *Catalog { return &Catalog{images: images} }

// Routes returns the routes that h serves.
func (h *Catalog) Routes() []rest.Route {
	reference := rest.Required(rest.Text("reference"))
	return []rest.Route{
		rest.Handle("GET /sauh/images", h.list),
		rest.OnNode("POST /sauh/nodes/{node}/images/pull", h.pull,
			rest.Required(rest.MaxText("name", 255)), rest.OneOf("kind", catalog.VM, catalog.CT), rest.Text("storage")),
		rest.OnNode("GET /nodes/{node}/aplinfo", h.templates),
		rest.OnNode("POST /nodes/{node}/aplinfo", h.download,
			rest.Required(rest.Text("storage")), rest.Required(rest.MaxText("template", 255))),
		rest.OnNode("GET /nodes/{node}/query-oci-repo-tags", h.tags, reference),
		rest.OnNode("POST /nodes/{node}/storage/{storage}/oci-registry-pull", h.pullFromRegistry,
			reference, rest.MaxText("filename", 255)),
	}
}

func (h *Catalog) list(ctx context.Context, c *rest.Call) (any, error) {
	all, err := h.images.Images(ctx)
	for i, image := range all {
		all[i].Cached = slices.DeleteFunc(image.Cached, func(volid string) bool {
			name, _, _ := strings.Cut(volid, ":")
			return c.Caller.NeedAny("/storage/"+name, "Datastore.Audit", "Datastore.AllocateSpace",
				allocateTemplate) != nil
		})
	}
	return all, err
}

func (h *Catalog) pull(ctx context.Context, c *rest.Call) (any, error) {
	p := api.ImagePull{
		Name: c.Args["name"], Kind: cmp.Or(c.Args["kind"], catalog.VM), Storage: c.Args["storage"],
		Allowed: func(name string) bool { return c.Caller.Need("/storage/"+name, allocateTemplate) == nil },
	}
	if p.Storage != "" {
		if err := c.Caller.Need("/storage/"+p.Storage, allocateTemplate); err != nil {
			return nil, err
		}
	}
	return h.images.PullImage(ctx, p)
}

func (h *Catalog) templates(ctx context.Context, _ *rest.Call) (any, error) {
	return h.images.Templates(ctx)
}

func (h *Catalog) download(ctx context.Context, c *rest.Call) (any, error) {
	return h.images.DownloadTemplate(ctx, c.Args["storage"], c.Args["template"])
}

func (h *Catalog) tags(ctx context.Context, c *rest.Call) (any, error) {
	return h.images.RegistryTags(ctx, c.Args["reference"])
}

func (h *Catalog) pullFromRegistry(ctx context.Context, c *rest.Call) (any, error) {
	reference := c.Args["reference"]
	return h.images.PullFromRegistry(ctx, c.Args["storage"], reference, api.RegistryFile(reference, c.Args["filename"]))
}
