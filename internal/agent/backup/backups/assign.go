package backups

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
)

// Identify returns the identity for a new backup of a guest, or of the cluster's configuration if id is 0.
func (c *Catalog) Identify(ctx context.Context, id model.VMID) (string, error) {
	if id == 0 {
		cluster, err := storecache.Get[model.Cluster](c.Cache.Snapshot(), model.ClusterKey)
		return cluster.Value.UUID, err
	}
	return state.IdentifyForBackup(ctx, c.Store, c.Cache, id)
}

// holders are the present and the former guests with one ID, or the cluster for the ID 0.
type holders struct {
	// typ is that of the present one, and "" if there is none.
	typ      backup.Type
	identity model.Identity
	traits   pveconf.Traits
	formers  []state.Former
}

func holdersIn(snap storecache.Snapshot, id model.VMID) holders {
	if id == 0 {
		cluster, _ := storecache.Get[model.Cluster](snap, model.ClusterKey)
		return holders{typ: backup.Cluster, identity: model.Identity{
			UID: cluster.Value.UUID, Since: max(cluster.Value.Created, 1), Assigned: time.Now().Unix(),
		}}
	}
	h := holders{formers: state.FormersIn(snap, id)}
	if g, ok := state.OwnerIn(snap, id); ok {
		h.typ, h.identity = backup.Type(g.Kind().Type()), state.IdentityOf(snap, id, g.Config)
		h.traits = g.Config.Traits()
	} else if o, _ := storecache.Get[model.Orphan](snap, model.OrphanKey(id)); o.Value.Identity.UID != "" {
		h.typ, h.identity = backup.Type(o.Value.Kind.Type()), o.Value.Identity
	}
	return h
}

// assign sets the guest that b belongs to. A backup without an identity stays unassigned until [Catalog.Adopt] gives it
// one.
func (h holders) assign(b *backup.Info) {
	switch {
	case b.Identity == "":
	case b.Type == h.typ && b.Identity == h.identity.UID:
		b.Relation = backup.Present
	default:
		b.Relation = backup.Former
		for _, f := range h.formers {
			if string(b.Type) == f.Kind.Type() && b.Identity == f.UID {
				b.Owners = &f.Owners
			}
		}
	}
}

// backupKey is a key of Catalog.unrecorded.
type backupKey struct{ storage, name string }

// comparison is a key of Catalog.foreign.
type comparison struct{ storage, name, traits string }

func (h holders) comparison(storage string, b backup.Info) comparison {
	return comparison{storage, b.Name, strings.Join(h.traits, ",")}
}

// assigned returns a copy of a listing in which each backup is assigned to its guest.
func (c *Catalog) assigned(storage string, listed []backup.Info) []backup.Info {
	all, snap, byID := slices.Clone(listed), c.Cache.Snapshot(), map[model.VMID]holders{}
	for i, b := range all {
		if _, known := byID[b.VMID]; !known {
			byID[b.VMID] = holdersIn(snap, b.VMID)
		}
		if uid, ok := c.unrecorded.Load(backupKey{storage, b.Name}); ok && b.Identity == "" {
			all[i].Identity = uid.(string)
		}
		byID[b.VMID].assign(&all[i])
	}
	return all
}

// Adopt writes their guest's identity to the backups on a storage that have none, if they contain its configuration.
// The guest's ID and lifetime are not enough, because another cluster may write to the storage.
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

// adopt is Adopt for some backups, which it updates.
func (c *Catalog) adopt(ctx context.Context, at backup.Location, all []backup.Info) (failed error) {
	for i, b := range all {
		if b.Identity != "" {
			failed = errors.Join(failed, c.record(ctx, at, b))
			continue
		}
		snap := c.Cache.Snapshot()
		h := holdersIn(snap, b.VMID)
		// The creator of a guest chooses its configuration, so a match proves nothing about earlier backups.
		plausible := h.identity.Covers(b.Time) || b.Time.Unix() > h.identity.Assigned
		_, differs := c.foreign.Load(h.comparison(at.Storage, b))
		if b.Type != h.typ || differs || !plausible && !h.identity.Older {
			continue
		}
		found, err := c.compare(ctx, at, b, h)
		switch {
		case err != nil:
		// An earlier guest with the ID may have been given the same address.
		case found == sameUUID, found == sameMAC && plausible:
			err = c.stamp(ctx, at, &all[i], snap)
		default:
			c.foreign.Store(h.comparison(at.Storage, b), true)
		}
		if failed = errors.Join(failed, err); errors.Is(err, model.ErrUnavailable) || ctx.Err() != nil {
			break
		}
	}
	return failed
}

// stamp writes the identity of a guest in snap to a backup.
func (c *Catalog) stamp(ctx context.Context, at backup.Location, b *backup.Info, snap storecache.Snapshot) error {
	uid, err := c.Identify(ctx, b.VMID)
	key := model.VMIDPrefix + b.VMID.String()
	was, reserved := snap.Get(key)
	if is, _ := c.Cache.Snapshot().Get(key); err != nil || reserved && is.CreateRevision != was.CreateRevision {
		return err // or another guest has the ID by now
	}
	b.Identity, b.Relation = uid, backup.Present
	c.unrecorded.Store(backupKey{at.Storage, b.Name}, uid)
	return c.record(ctx, at, *b)
}

// record writes the identity of a backup to its storage, unless it is there already.
func (c *Catalog) record(ctx context.Context, at backup.Location, b backup.Info) error {
	key := backupKey{at.Storage, b.Name}
	if _, due := c.unrecorded.Load(key); !due {
		return nil
	}
	err := c.Engine().Annotate(ctx, at, b.Name, backup.Annotation{Identity: &b.Identity})
	if c.Changed(at.Storage); err == nil {
		c.unrecorded.Delete(key)
	}
	return err
}

// evidence is what the configuration in a backup shows about its guest.
type evidence int

const (
	noMatch evidence = iota
	sameMAC
	sameUUID
)

// compare reads the configuration in a backup, and compares it with the present guest or cluster.
func (c *Catalog) compare(ctx context.Context, at backup.Location, b backup.Info, h holders) (evidence, error) {
	m, err := c.Engine().Manifest(ctx, at, b.Name)
	switch {
	case errors.Is(err, backup.ErrCorrupt), errors.Is(err, model.ErrInvalid), errors.Is(err, model.ErrNotFound):
		return noMatch, nil
	case err != nil:
		return noMatch, err
	case b.Type == backup.Cluster:
		return compareCluster(m.Files[backup.ClusterDump], h.identity.UID), nil
	case b.Type == backup.Container:
		return compareGuest(model.CT, m.Files[backup.ContainerConfig], h.traits), nil
	}
	return compareGuest(model.VM, m.Files[backup.VMConfig], h.traits), nil
}

func compareCluster(file []byte, uuid string) evidence {
	if d, err := dump.Read(bytes.NewReader(file)); err != nil || d.UUID != uuid {
		return noMatch
	}
	return sameUUID
}

func compareGuest(kind model.GuestKind, file []byte, traits pveconf.Traits) evidence {
	switch saved, err := vzdump.ParseSavedConfig(kind, file); {
	case err != nil || !traits.Match(saved.Config.Traits()):
		return noMatch
	case saved.Config.SMBIOS().UUID == "":
		return sameMAC
	}
	return sameUUID
}

// adoptDaily calls Adopt and RenewFormers for a storage that is available, at most once a day.
func (c *Catalog) adoptDaily(ctx context.Context, storage string) {
	last, tried := c.adopted.Load(storage)
	if allowed, _ := c.Allows(storage); !allowed || tried && time.Since(last.(time.Time)) < maintenanceInterval {
		return
	}
	if _, err := c.Locate(ctx, storage); err != nil {
		return
	}
	err := errors.Join(c.RenewFormers(ctx, storage, time.Now()), c.Adopt(ctx, storage))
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
