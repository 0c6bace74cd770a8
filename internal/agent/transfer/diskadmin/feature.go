package diskadmin

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Feature implements api.GuestFeatures.
func (g *Service) Feature(ctx context.Context, id model.VMID, feature, snapshot string) (api.GuestFeature, error) {
	var out api.GuestFeature
	f, err := g.Files.Readable(id)
	if err != nil {
		return out, err
	}
	conf := f.Config
	if snapshot != "" {
		snap, ok, err := conf.Snapshot(snapshot)
		if err != nil {
			return out, err
		}
		if !ok {
			return out, pveconf.NoSnapshot(snapshot)
		}
		conf = snap.Config
	}
	if err := g.Disks.Supports(ctx, id, conf, feature); errors.Is(err, model.ErrInvalid) {
		out.Reason = err.Error()
	} else if err != nil {
		return out, err
	}
	out.Nodes, err = g.nodesWithDisks(conf)
	return out, err
}

// nodesWithDisks returns this node and those that share the storages of all the guest's own disks.
func (g *Service) nodesWithDisks(conf *pveconf.Guest) ([]string, error) {
	set, err := g.Storages.Cached()
	if err != nil {
		return nil, err
	}
	var out []string
	for _, n := range g.Roster.Hosts() {
		lacks := func(d pveconf.Prop) bool {
			name, _ := state.VolumeStorage(d.Value)
			_, err := set.On(n.Name).Driver(name)
			return err != nil || !g.Disks.Shared(name)
		}
		if n.Name == g.Node || !slices.ContainsFunc(conf.OwnDisks(), lacks) {
			out = append(out, n.Name)
		}
	}
	return out, nil
}
