package api

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
)

// NodeNotes is what people write down about this node.
type NodeNotes interface {
	// NodeNote gives the text, and the digest of the file that it is in.
	NodeNote() (text, digest string, err error)
	// SetNodeNote changes it; "" takes it away, and a digest of another file is ErrConflict.
	SetNodeNote(ctx context.Context, text, digest string) error
}

func (s *server) noteRoutes() []route {
	return []route{
		onNode("GET /nodes/{node}/config", func(_ context.Context, c *call) (any, error) {
			text, digest, err := s.b.Notes.NodeNote()
			o := obj{"digest": digest}
			if property := c.args["property"]; property == "" || property == "all" || property == "description" {
				put(o, "description", text)
			}
			return o, err
		}, text("property")),
		onNode("PUT /nodes/{node}/config", s.setNote, text("description"), text("delete"), text("digest")),
	}
}

func (s *server) setNote(ctx context.Context, c *call) (any, error) {
	gone := pveconf.SplitList(c.args["delete"])
	switch i := slices.IndexFunc(gone, func(key string) bool { return key != "description" }); {
	case i >= 0:
		return nil, invalidParam("delete", "'%s' is nothing that a node has here: its description is all", gone[i])
	case len(gone) > 0 && c.args.has("description"):
		return nil, invalidParam("delete", "description is both set and deleted: do one of them")
	case len(gone) == 0 && !c.args.has("description"):
		return nil, nil
	}
	return nil, s.b.Notes.SetNodeNote(ctx, c.args["description"], c.args["digest"])
}
