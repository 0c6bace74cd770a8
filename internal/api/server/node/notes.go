package node

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Notes serves a node's description.
type Notes struct {
	notes api.NodeNotes
}

// NewNotes returns a handler that uses the given dependencies.
func NewNotes(notes api.NodeNotes) *Notes {
	return &Notes{notes: notes}
}

// Routes returns the routes that h serves.
func (h *Notes) Routes() []rest.Route {
	return []rest.Route{
		rest.OnNode("GET /nodes/{node}/config", func(_ context.Context, c *rest.Call) (any, error) {
			text, digest, err := h.notes.NodeNote()
			o := rest.Object{"digest": digest}
			if property := c.Args["property"]; property == "" || property == "all" || property == "description" {
				rest.SetNonEmpty(o, "description", text)
			}
			return o, err
		}, rest.Text("property")),
		rest.OnNode("PUT /nodes/{node}/config", h.setNote, rest.Text("description"), rest.Text("delete"),
			rest.Text("digest")),
	}
}

func (h *Notes) setNote(ctx context.Context, c *rest.Call) (any, error) {
	gone := pveconf.SplitList(c.Args["delete"])
	switch i := slices.IndexFunc(gone, func(key string) bool { return key != "description" }); {
	case i >= 0:
		return nil, rest.InvalidParam("delete", "'%s' is not a supported node option; only description is supported", gone[i])
	case len(gone) > 0 && c.Args.Has("description"):
		return nil, rest.InvalidParam("delete", "description cannot be set and deleted at the same time")
	case len(gone) == 0 && !c.Args.Has("description"):
		return nil, nil
	}
	return nil, h.notes.SetNodeNote(ctx, c.Args["description"], c.Args["digest"])
}
