package nodedisks

import (
	"context"
	"errors"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

type logFunc func(format string, args ...any)

// checkStorage refuses a name that belongs to a storage which a new pool cannot join.
func (d *Disks) checkStorage(ctx context.Context, name string, options map[string]string) error {
	set, err := d.Storages.Read(ctx)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name })
	if i < 0 {
		return nil
	}
	s := set.All[i]
	if s.Type != options["type"] || s.Shared || s.Pool != options["pool"] || s.Group != options["vgname"] ||
		s.ThinPool != options["thinpool"] || s.Path != options["path"] {
		return model.Invalidf("name", "a different storage named %s already exists (type %s): choose another name",
			name, s.Type)
	}
	return nil
}

// addStorage creates a storage for this node, or adds this node to the storage that other nodes already have.
func (d *Disks) addStorage(ctx context.Context, logf logFunc, name string, options map[string]string) error {
	own := maps.Clone(options)
	own["nodes"] = d.Node
	err := d.Storages.AddStorage(ctx, name, own)
	if errors.Is(err, model.ErrExists) {
		if err = d.checkStorage(ctx, name, options); err == nil {
			err = d.Storages.JoinStorage(ctx, name)
		}
	}
	if err == nil {
		logf("storage %s includes node %s", name, d.Node)
	}
	return err
}

// removeStorages takes this node out of the storages on a pool, and removes those that have no other node.
func (d *Disks) removeStorages(ctx context.Context, logf logFunc, onPool func(pveconf.Storage) bool) error {
	set, err := d.Storages.Read(ctx)
	if err != nil {
		return err
	}
	for _, s := range set.All {
		switch {
		case !s.OnNode(d.Node) || !onPool(s):
		case len(s.Nodes) == 0:
			logf("NOTE: storage %s is configured for all nodes and was kept: restrict it with "+
				"`sauh storage set %s --nodes`, or remove it", s.ID, s.ID)
		default:
			if err := d.Storages.LeaveStorage(ctx, s.ID); err != nil {
				return err
			}
			logf("removed storage %s from node %s", s.ID, d.Node)
		}
	}
	return nil
}
