package api

import (
	"context"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
)

// CloudInit shows what guests of this node are told by the drive that their cloud-init reads.
type CloudInit interface {
	// CloudInitRows compares what a guest that runs was told with its configuration, by key.
	CloudInitRows(ctx context.Context, id model.VMID) ([]cloudinit.Row, error)
	// CloudInitText is one of the texts made from the configuration: "user", "network" or "meta".
	CloudInitText(ctx context.Context, id model.VMID, kind string) (string, error)
	// RemakeCloudInit has the drive say what the configuration says. Each start does that, so a guest that runs is refused.
	RemakeCloudInit(ctx context.Context, id model.VMID) error
}

func (s *server) cloudInitRoutes() []route {
	const base = "/nodes/{node}/qemu/{vmid}/cloudinit"
	return []route{
		onNode("GET "+base, s.cloudInitRows),
		onNode("PUT "+base, s.cloudInitRemake),
		onNode("GET "+base+"/dump", s.cloudInitText, required(oneOf("type", "user", "network", "meta"))),
	}
}

func (s *server) cloudInitRows(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	rows, err := s.b.CloudInit.CloudInitRows(ctx, id)
	out := []obj{}
	for _, r := range rows {
		o := obj{"key": r.Key}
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

func (s *server) cloudInitRemake(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return nil, s.b.CloudInit.RemakeCloudInit(ctx, id)
}

func (s *server) cloudInitText(ctx context.Context, c *call) (any, error) {
	id, err := s.owned(ctx, c)
	if err != nil {
		return nil, err
	}
	return s.b.CloudInit.CloudInitText(ctx, id, c.args["type"])
}
