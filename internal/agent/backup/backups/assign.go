package backups

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Identify returns the identity for a new backup of a guest, or of the cluster's configuration if id is 0.
func (c *Catalog) Identify(ctx context.Context, id model.VMID) (string, error) {
	if id == 0 {
		cluster, err := mirror.Get[model.Cluster](c.Mirror.Snapshot(), model.ClusterKey)
		return cluster.Value.UUID, err
	}
	return state.IdentifyForBackup(ctx, c.Store, c.Mirror, id)
}

// holders are the present and the former guests with one ID, or the cluster for the ID 0.
type holders struct {
	// typ is that of the present one, and "" if there is none.
	typ      backup.Type
	identity model.Identity
	formers  []state.Former
}

func holdersIn(snap mirror.Snapshot, id model.VMID) holders {
	if id == 0 {
		cluster, _ := mirror.Get[model.Cluster](snap, model.ClusterKey)
		return holders{typ: backup.Cluster, identity: model.Identity{
			UID: cluster.Value.UUID, Since: max(cluster.Value.Created, 1), Assigned: time.Now().Unix(),
		}}
	}
	h := holders{formers: state.FormersIn(snap, id)}
	if g, ok := state.OwnerIn(snap, id); ok {
		h.typ, h.identity = backup.Type(g.Kind().Type()), state.IdentityOf(snap, id, g.Config)
	} else if o, _ := mirror.Get[model.Orphan](snap, model.OrphanKey(id)); o.Value.Identity.UID != "" {
		h.typ, h.identity = backup.Type(o.Value.Kind.Type()), o.Value.Identity
	}
	return h
}

// assign sets whose backup b is. foreign means that its configuration is not the present guest's.
func (h holders) assign(b *backup.Info, foreign bool) {
	has := func(typ backup.Type, i model.Identity) bool {
		if b.Identity == "" {
			return b.Type == typ && i.Covers(b.Time)
		}
		return b.Type == typ && b.Identity == i.UID
	}
	for _, f := range h.formers {
		if has(backup.Type(f.Kind.Type()), f.Identity) {
			b.Identity, b.Relation, b.Owners = f.UID, backup.Former, &f.Owners
			return
		}
	}
	if has(h.typ, h.identity) && (b.Identity != "" || !foreign) {
		b.ByTime, b.Identity, b.Relation = b.Identity == "", h.identity.UID, backup.Present
	} else if b.Identity != "" {
		b.Relation = backup.Former
	}
}

// assigned returns a copy of a listing that says whose each backup is now.
func (c *Catalog) assigned(storage string, listed []backup.Info) []backup.Info {
	all, snap, byID := slices.Clone(listed), c.Mirror.Snapshot(), map[model.VMID]holders{}
	for i, b := range all {
		if _, known := byID[b.VMID]; !known {
			byID[b.VMID] = holdersIn(snap, b.VMID)
		}
		_, foreign := c.foreign.Load([3]string{storage, b.Name, byID[b.VMID].identity.UID})
		byID[b.VMID].assign(&all[i], foreign)
	}
	return all
}

// Adopt gives the unassigned backups on a storage to the guests whose configuration they contain. It takes from a guest
// those that have only its ID and lifetime, but another configuration: another cluster may write to the storage.
func (c *Catalog) Adopt(ctx context.Context, storage string) error {
	all, err := c.List(ctx, storage)
	if err != nil {
		return err
	}
	at, err := c.Locate(ctx, storage)
	if err != nil {
		return err
	}
	return c.adopt(ctx, at, all)
}

// adopt is Adopt for some backups. It updates all, where a backup that it could not compare is unassigned.
func (c *Catalog) adopt(ctx context.Context, at backup.Location, all []backup.Info) (failed error) {
	before := slices.Clone(all)
	for i, b := range all {
		if b.ByTime && b.VMID != 0 {
			all[i].Identity, all[i].Relation = "", backup.Unassigned
		}
	}
	for i, b := range all {
		snap := c.Mirror.Snapshot()
		g, exists := state.OwnerIn(snap, b.VMID)
		if b.Relation != backup.Unassigned || !exists || g.Err != nil || string(b.Type) != g.Kind().Type() {
			continue
		}
		// Whoever creates a guest chooses its configuration, so that proves nothing about the time before.
		was := state.IdentityOf(snap, g.ID, g.Config)
		pair := [3]string{at.Storage, b.Name, was.UID}
		if _, differs := c.foreign.Load(pair); differs || !was.Older && b.Time.Unix() <= was.Assigned {
			continue
		}
		found, err := c.compare(ctx, at, b.Name, g.Config)
		switch {
		case err != nil:
		case b.ByTime && found != different:
			all[i] = before[i]
		// An earlier guest with the ID may have been given the same address.
		case found == sameUUID, found == sameMAC && b.Time.Unix() > was.Assigned:
			err = c.stamp(ctx, at, &all[i], snap)
		default:
			c.foreign.Store(pair, true)
		}
		if failed = errors.Join(failed, err); errors.Is(err, model.ErrUnavailable) || ctx.Err() != nil {
			break
		}
	}
	return failed
}

// stamp writes the identity of a guest in snap to a backup.
func (c *Catalog) stamp(ctx context.Context, at backup.Location, b *backup.Info, snap mirror.Snapshot) error {
	uid, err := c.Identify(ctx, b.VMID)
	key := model.VMIDPrefix + b.VMID.String()
	was, reserved := snap.Get(key)
	if is, _ := c.Mirror.Snapshot().Get(key); err != nil || reserved && is.CreateRevision != was.CreateRevision {
		return err // or another guest has the ID by now
	}
	defer c.Changed(at.Storage)
	if err := c.Engine().Annotate(ctx, at, b.Name, backup.Annotation{Identity: &uid}); err != nil {
		return err
	}
	b.Identity, b.Relation = uid, backup.Present
	return nil
}

// evidence is what the configuration in a backup shows about its guest.
type evidence int

const (
	noEvidence evidence = iota
	different
	sameMAC
	sameUUID
)

// compare looks at what is generated when a guest is created: a VM's UUID and creation time, or else a MAC address.
func (c *Catalog) compare(ctx context.Context, at backup.Location, name string, conf *pveconf.Guest) (evidence, error) {
	m, err := c.Engine().Manifest(ctx, at, name)
	if errors.Is(err, backup.ErrCorrupt) || errors.Is(err, model.ErrInvalid) || errors.Is(err, model.ErrNotFound) {
		return noEvidence, nil
	} else if err != nil {
		return noEvidence, err
	}
	file := m.Files[backup.VMConfig]
	if conf.Kind() == model.CT {
		file = m.Files[backup.ContainerConfig]
	}
	saved, err := vzdump.ParseSavedConfig(conf.Kind(), file)
	if err != nil {
		return noEvidence, nil //nolint:nilerr // it shows nothing
	}
	if uuid := conf.SMBIOS().UUID; uuid != "" {
		meta, _ := conf.Get("meta")
		savedMeta, _ := saved.Config.Get("meta")
		if strings.EqualFold(uuid, saved.Config.SMBIOS().UUID) && meta == savedMeta {
			return sameUUID, nil
		}
		return different, nil
	}
	for _, nic := range conf.Nets() {
		same := func(other pveconf.Net) bool { return nic.MAC != "" && strings.EqualFold(nic.MAC, other.MAC) }
		if slices.ContainsFunc(saved.Config.Nets(), same) {
			return sameMAC, nil
		}
	}
	if len(conf.Nets())+len(saved.Config.Nets()) > 0 {
		return different, nil
	}
	return noEvidence, nil
}

// adoptDaily calls Adopt for a storage that is available, at most once a day.
func (c *Catalog) adoptDaily(ctx context.Context, storage string) {
	last, tried := c.adopted.Load(storage)
	if allowed, _ := c.Allows(storage); !allowed || tried && time.Since(last.(time.Time)) < maintenanceInterval {
		return
	}
	if _, err := c.Locate(ctx, storage); err != nil {
		return
	}
	err := c.Adopt(ctx, storage)
	if errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrNoQuorum) {
		return // the next round tries again
	}
	if c.adopted.Store(storage, time.Now()); err != nil && ctx.Err() == nil {
		c.Log.Warn("cannot assign older backups to their guests", "storage", storage, "err", err)
	}
}

// GuestIDs returns the IDs that the backups on a storage have. A storage that allows no backups has none.
func (c *Catalog) GuestIDs(ctx context.Context, storage string) (ids []model.VMID, err error) {
	if allowed, _ := c.Allows(storage); !allowed {
		return nil, nil
	}
	all, err := c.List(ctx, storage)
	for _, b := range all {
		ids = append(ids, b.VMID)
	}
	return slices.Compact(ids), err
}
