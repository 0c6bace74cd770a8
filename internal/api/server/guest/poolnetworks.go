package guest

import (
	"cmp"
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A clone, a restore or a rollback takes its NICs from another configuration, which may be from another pool or from
// before the guest changed pools. Pools can have their own networks, and these checks keep such an operation from
// putting a guest into another pool's network unnoticed.

// newForeignNICs returns the NICs of next that are in another pool's network, unless the guest is in that network
// already.
func newForeignNICs(db *access.Database, c *rest.Call, pool string, now, next map[string]string) []pveconf.Net {
	has := db.ForeignNICs(pool, c.Kind, now)
	return slices.DeleteFunc(db.ForeignNICs(pool, c.Kind, next), func(n pveconf.Net) bool {
		return slices.ContainsFunc(has, func(old pveconf.Net) bool { return old.Bridge == n.Bridge })
	})
}

// checkRestoredNetworks accepts another pool's network only for a NIC that the request sets.
func (h *Restore) checkRestoredNetworks(c *rest.Call, p api.RestorePlan) error {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return err
	}
	pool := cmp.Or(p.Pool, db.PoolOf(c.Args.VMID()))
	if pool != db.PoolOf(c.Args.VMID()) {
		p.Replaced = nil
	}
	for _, n := range newForeignNICs(db, c, pool, p.Replaced, p.Values) {
		if !c.Args.Has(n.Key) {
			return model.Invalidf(n.Key, "the backup has this NIC in network %s, which belongs to another pool than "+
				"'%s'; set %s in the restore, with the bridge that it should use", n.Bridge, pool, n.Key)
		}
	}
	return nil
}

// valuesOf returns a guest's current configuration, and that of the snapshot that the request names. Without a
// snapshot, both are the current one.
func (h *Disks) valuesOf(ctx context.Context, c *rest.Call, id model.VMID) (now, named map[string]string, err error) {
	cfg, err := h.guests.Config(ctx, id)
	if err != nil || c.Args["snapname"] == "" {
		return cfg.Values, cfg.Values, err
	}
	named, err = h.snapshots.SnapshotConfig(ctx, id, c.Args["snapname"])
	return cfg.Values, named, err
}

func (h *Disks) checkClonedNetworks(ctx context.Context, c *rest.Call, id model.VMID) error {
	pool := c.Args["pool"]
	if pool == "" {
		return nil
	}
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return err
	}
	now, cloned, err := h.valuesOf(ctx, c, id)
	if err != nil {
		return err
	}
	if db.PoolOf(id) != pool {
		now = nil
	}
	if nics := newForeignNICs(db, c, pool, now, cloned); len(nics) > 0 {
		return model.Invalidf("pool", "%s of the clone would be in network %s, which belongs to another pool; "+
			"clone it without a pool, and then run `sauh pool add`", nics[0].Key, nics[0].Bridge)
	}
	return nil
}

// mayRollBackNetworks requires SDN.Use on each other pool's network that a rollback would connect the guest to. That
// includes the network of a parent pool, which its users may have shared before they got their own.
func (h *Disks) mayRollBackNetworks(ctx context.Context, c *rest.Call, id model.VMID) error {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil || db.PoolOf(id) == "" {
		return err
	}
	now, saved, err := h.valuesOf(ctx, c, id)
	if err != nil {
		return err
	}
	has := access.NICsIn(c.Kind, now)
	for _, n := range access.NICsIn(c.Kind, saved) {
		stays := slices.ContainsFunc(has, func(old pveconf.Net) bool { return old.Bridge == n.Bridge })
		owner := db.PoolOfNetwork(n.Bridge)
		if !stays && owner != "" && owner != db.PoolOf(id) && !c.Caller.Has(c.BridgePath(n.Bridge), "SDN.Use") {
			return model.Errorf(model.ErrForbidden, "Permission check failed (SDN.Use on the network that %s has in "+
				"the snapshot, which belongs to another pool); ask an administrator to roll back and then change "+
				"the NIC", n.Key)
		}
	}
	for _, n := range newForeignNICs(db, c, db.PoolOf(id), now, saved) {
		c.Warn("the snapshot has %s in network %s, which belongs to another pool; change its bridge after the rollback",
			n.Key, n.Bridge)
	}
	return nil
}
