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

// Identify returns the identity to record in a new backup of a guest, or of the cluster's configuration if id is 0. An
// identity is a UID that distinguishes a guest from others that have had the same VMID.
func (c *Catalog) Identify(ctx context.Context, id model.VMID) (string, error) {
	if id == 0 {
		cluster, err := storecache.Get[model.Cluster](c.Cache.Snapshot(), model.ClusterKey)
		return cluster.Value.UUID, err
	}
	return state.IdentifyForBackup(ctx, c.Store, c.Cache, id)
}

// idHolders are the current guest and the destroyed guests that have had one VMID. For the ID 0, the current holder is
// the cluster.
type idHolders struct {
	// typ, identity and traits (the SMBIOS UUID, or else the MAC addresses) describe the current holder. typ is "" if
	// there is none.
	typ       backup.Type
	identity  model.Identity
	traits    pveconf.Traits
	destroyed []state.Former
}

func idHoldersIn(snap storecache.Snapshot, id model.VMID) idHolders {
	if id == 0 {
		cluster, _ := storecache.Get[model.Cluster](snap, model.ClusterKey)
		return idHolders{typ: backup.Cluster, identity: model.Identity{
			UID: cluster.Value.UUID, Since: max(cluster.Value.Created, 1), Assigned: time.Now().Unix(),
		}}
	}
	h := idHolders{destroyed: state.FormersIn(snap, id)}
	if g, ok := state.OwnerIn(snap, id); ok {
		h.typ, h.identity = backup.Type(g.Kind().Type()), state.IdentityOf(snap, id, g.Config)
		h.traits = g.Config.Traits()
	} else if o, _ := storecache.Get[model.Orphan](snap, model.OrphanKey(id)); o.Value.Identity.UID != "" {
		h.typ, h.identity = backup.Type(o.Value.Kind.Type()), o.Value.Identity
	}
	return h
}

// assign sets the guest that b belongs to: the current holder of its VMID (backup.Present) or a destroyed guest
// (backup.Former). A backup without an identity stays unassigned until [Catalog.Adopt] gives it one.
func (h idHolders) assign(b *backup.Info) {
	switch {
	case b.Identity == "":
	case b.Type == h.typ && b.Identity == h.identity.UID:
		b.Relation = backup.Present
	default:
		b.Relation = backup.Former
		for _, f := range h.destroyed {
			if string(b.Type) == f.Kind.Type() && b.Identity == f.UID {
				b.Owners = &f.Owners
			}
		}
	}
}

// backupKey identifies a backup in Catalog.unsavedIdentities.
type backupKey struct{ storage, name string }

// comparison identifies, in Catalog.mismatched, a backup and the guest traits that it was compared with.
type comparison struct{ storage, name, traits string }

func (h idHolders) comparison(storage string, b backup.Info) comparison {
	return comparison{storage, b.Name, strings.Join(h.traits, ",")}
}

// withAssignments returns a copy of a listing in which each backup is assigned to its guest.
func (c *Catalog) withAssignments(storage string, listed []backup.Info) []backup.Info {
	all, snap, byID := slices.Clone(listed), c.Cache.Snapshot(), map[model.VMID]idHolders{}
	for i, b := range all {
		if _, known := byID[b.VMID]; !known {
			byID[b.VMID] = idHoldersIn(snap, b.VMID)
		}
		if uid, ok := c.unsavedIdentities.Load(backupKey{storage, b.Name}); ok && b.Identity == "" {
			all[i].Identity = uid.(string)
		}
		byID[b.VMID].assign(&all[i])
	}
	return all
}

// Adopt finds the backups on a storage that have no guest identity, and writes the current guest's identity to those
// whose saved configuration matches that guest. A matching VMID and time are not enough, because another cluster may
// write to the storage.
func (c *Catalog) Adopt(ctx context.Context, storage string) error {
	all, err := c.List(ctx, storage)
	if err != nil {
		return err
	}
	location, err := c.Locate(ctx, storage)
	if err != nil {
		return err
	}
	return c.adopt(ctx, location, all)
}

// adopt implements Adopt for the given backups, and updates them in place.
func (c *Catalog) adopt(ctx context.Context, location backup.Location, all []backup.Info) (failed error) {
	for i, b := range all {
		if b.Identity != "" {
			failed = errors.Join(failed, c.saveIdentity(ctx, location, b))
			continue
		}
		snap := c.Cache.Snapshot()
		h := idHoldersIn(snap, b.VMID)
		// The creator of a guest chooses its configuration and could copy another guest's. So a match does not count
		// for a backup that is older than the guest.
		notOlderThanGuest := h.identity.Covers(b.Time) || b.Time.Unix() > h.identity.Assigned
		_, knownMismatch := c.mismatched.Load(h.comparison(location.Storage, b))
		// Older means that the guest predates its identity, so an even older backup may still be its own.
		if b.Type != h.typ || knownMismatch || !notOlderThanGuest && !h.identity.Older {
			continue
		}
		match, err := c.compare(ctx, location, b, h)
		switch {
		case err != nil:
		// A MAC address is weaker evidence, because an earlier guest with this ID may have had the same one.
		case match == sameUUID, match == sameMAC && notOlderThanGuest:
			err = c.assignIdentity(ctx, location, &all[i], snap)
		default:
			c.mismatched.Store(h.comparison(location.Storage, b), true)
		}
		if failed = errors.Join(failed, err); errors.Is(err, model.ErrUnavailable) || ctx.Err() != nil {
			break
		}
	}
	return failed
}

// assignIdentity gives a backup the identity of the guest that has its VMID in snap.
func (c *Catalog) assignIdentity(
	ctx context.Context, location backup.Location, b *backup.Info, snap storecache.Snapshot,
) error {
	uid, err := c.Identify(ctx, b.VMID)
	key := model.VMIDPrefix + b.VMID.String()
	before, reserved := snap.Get(key)
	if after, _ := c.Cache.Snapshot().Get(key); err != nil ||
		reserved && after.CreateRevision != before.CreateRevision {
		return err // nil if another guest has taken the ID since snap
	}
	b.Identity, b.Relation = uid, backup.Present
	c.unsavedIdentities.Store(backupKey{location.Storage, b.Name}, uid)
	return c.saveIdentity(ctx, location, *b)
}

// saveIdentity writes the identity of a backup to its storage, unless it is there already.
func (c *Catalog) saveIdentity(ctx context.Context, location backup.Location, b backup.Info) error {
	key := backupKey{location.Storage, b.Name}
	if _, pending := c.unsavedIdentities.Load(key); !pending {
		return nil
	}
	err := c.Engine().Annotate(ctx, location, b.Name, backup.Annotation{Identity: &b.Identity})
	if c.Changed(location.Storage); err == nil {
		c.unsavedIdentities.Delete(key)
	}
	return err
}

// evidence is how strongly the configuration in a backup matches the current guest.
type evidence int

const (
	noMatch evidence = iota
	sameMAC
	sameUUID
)

// compare reads the configuration in a backup, and compares it with the present guest or cluster.
func (c *Catalog) compare(ctx context.Context, location backup.Location, b backup.Info, h idHolders) (evidence, error) {
	m, err := c.Engine().Manifest(ctx, location, b.Name)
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

// adoptDaily matches backups to guests (Adopt) and renews the records of destroyed guests (RenewFormers) for a storage
// that is available, at most once a day.
func (c *Catalog) adoptDaily(ctx context.Context, storage string) {
	last, tried := c.lastAdopted.Load(storage)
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
	if c.lastAdopted.Store(storage, time.Now()); err != nil && ctx.Err() == nil {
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
