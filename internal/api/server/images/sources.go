package images

import (
	"cmp"
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/catalog"
)

const sources = "/sauh/images/sources"

// Sources serves the sources of the catalog.
type Sources struct {
	sources api.ImageSources
}

// NewSources returns a handler that uses the given dependencies.
func NewSources(s api.ImageSources) *Sources { return &Sources{sources: s} }

// Routes returns the routes that h serves.
func (h *Sources) Routes() []rest.Route {
	with := func(more ...rest.Param) []rest.Param {
		return slices.Concat(more, []rest.Param{
			rest.Secret(rest.MaxText("url", 2048)), rest.Secret(rest.MaxText("key", 48<<10)), rest.Comment(),
			rest.Flag("disable"),
		})
	}
	types := rest.OneOf("type", catalog.TypeIndex, catalog.TypeAplinfo, catalog.TypeBuilder)
	return []rest.Route{
		rest.Handle("GET "+sources, h.list),
		rest.Handle("POST "+sources, h.add, with(rest.Required(rest.Text("name")), types)...),
		rest.Handle("PUT "+sources+"/{name}", h.change, with(rest.Text("delete"))...),
		rest.Handle("DELETE "+sources+"/{name}", h.remove),
		rest.OnNode("POST /sauh/nodes/{node}/images/update", h.update),
	}
}

func (h *Sources) list(ctx context.Context, _ *rest.Call) (any, error) {
	return h.sources.ImageSources(ctx)
}

func (h *Sources) add(ctx context.Context, c *rest.Call) (any, error) {
	typ := cmp.Or(c.Args["type"], catalog.TypeIndex)
	err := h.sources.AddImageSource(ctx, c.Args["name"], typ, rest.Settings(c.Args, "name", "type"))
	if err == nil && c.Args["key"] == "" {
		warnUnsigned(c, catalog.Source{Type: typ, URL: c.Args["url"]})
	}
	return nil, err
}

func warnUnsigned(c *rest.Call, s catalog.Source) {
	if s.HasIndex() && !s.UsesHTTPS() {
		c.Warn("the index has neither a signature nor HTTPS, so anyone on its network path can replace the images")
	}
}

func (h *Sources) change(ctx context.Context, c *rest.Call) (any, error) {
	e, err := rest.ParseEdit(c.Args, catalog.Keys(catalog.TypeIndex), "name")
	if err != nil {
		return nil, err
	}
	err = h.sources.ChangeImageSource(ctx, c.Args["name"], e)
	if err != nil || !c.Args.Has("url") && !slices.Contains(e.Delete, "key") {
		return nil, err
	}
	all, _ := h.sources.ImageSources(ctx) // the change has succeeded, so an error only skips the warning
	for _, s := range all {
		if s.Name == c.Args["name"] && len(s.Keys) == 0 {
			warnUnsigned(c, catalog.Source{Type: s.Type, URL: s.URL})
		}
	}
	return nil, nil //nolint:nilnil // the response has no data
}

func (h *Sources) remove(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.sources.RemoveImageSource(ctx, c.Args["name"])
}

func (h *Sources) update(ctx context.Context, _ *rest.Call) (any, error) {
	return h.sources.UpdateImageSources(ctx)
}
