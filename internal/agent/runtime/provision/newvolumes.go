package provision

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// newVolumesRecord is the journal entry that lists new volumes to which a guest's configuration does not refer yet.
type newVolumesRecord struct {
	// Digest is the digest of the configuration without the volumes, or "" if the guest is new.
	Digest string `json:"digest,omitempty"`
	// Storages may have incomplete images of the guest.
	Storages []string `json:"storages"`
	Volumes  []string `json:"volumes,omitempty"`
	// Identities distinguish the volumes from later ones with the same names. A volume without one is never deleted.
	Identities map[string]string `json:"identities,omitempty"`
	// Generation changes when the cluster is restored or is recovered from a loss of quorum. The store (etcd) may then
	// lack a transaction that was committed.
	Generation string `json:"generation"`
	// CommitBlocked means that the transaction can no longer be committed. Its JSON name is "fenced".
	CommitBlocked bool `json:"fenced,omitempty"`
	// Time is when the task last wrote the record.
	Time time.Time `json:"time"`
}

func (c *Creator) generation() string {
	kv, _ := c.Storages.Cache.Snapshot().Get(generation.Key)
	return pveconf.Digest(kv.Value)
}

// writeNewVolumes replaces a guest's record. If it cannot, it deletes the old record, whose volume names another task
// may have reused.
func (c *Creator) writeNewVolumes(id model.VMID, rec *newVolumesRecord) {
	e := c.newVolumes().Of(id)
	if err := e.Put(rec); err != nil {
		c.Log.Warn("cannot record new volumes, so they remain if the task is interrupted", "vmid", id,
			"err", errors.Join(err, e.Delete()))
	}
}

// volumeBatch creates the volumes for one transaction on a guest's configuration, and keeps a record of them on this
// node until the transaction has succeeded. The guest's lock is held from beginVolumes to end.
type volumeBatch struct {
	c       *Creator
	id      model.VMID
	release func()
	created []storage.Volume
	record  newVolumesRecord
}

// unknownOutcomeError marks the error of a transaction whose outcome is unknown. The guest may have the new volumes, so
// they must be kept.
type unknownOutcomeError struct{ error }

func (e *unknownOutcomeError) Unwrap() error { return e.error }

func creationOf(id model.VMID) string { return "creation of guest " + id.String() }

// beginVolumes starts a batch, and keeps the volumes' storages from being removed until end is called. file is the
// current configuration, or nil for a new guest, and next is what the task intends to write.
func (c *Creator) beginVolumes(
	ctx context.Context, id model.VMID, file []byte, next *pveconf.Guest, volumes []newVolume,
) (b *volumeBatch, err error) {
	b = &volumeBatch{c: c, id: id}
	what := creationOf(id)
	if len(file) > 0 {
		what, b.record.Digest = "creation of a disk for guest "+id.String(), pveconf.Digest(file)
	}
	for _, v := range volumes {
		if !slices.Contains(b.record.Storages, v.storage) {
			b.record.Storages = append(b.record.Storages, v.storage)
		}
	}
	if b.release, err = c.Storages.Hold(ctx, what, b.record.Storages...); err != nil || len(volumes) == 0 {
		return b, err
	}
	planned := func(volume string) bool {
		return next.References(volume) ||
			slices.ContainsFunc(volumes, func(v newVolume) bool { return v.guestDisk == volume })
	}
	if err := c.deleteAbandoned(ctx, id, planned); err != nil { // now, because their record is about to be replaced
		c.Log.Warn("cannot delete the volumes of an interrupted task; find them with `sauh storage content`",
			"vmid", id, "err", err)
	}
	b.record.Generation, b.record.Identities = c.generation(), map[string]string{}
	b.save()
	return b, nil
}

// save records the volumes that were created.
func (b *volumeBatch) save() {
	b.record.Volumes, b.record.Time = nil, time.Now()
	for _, v := range b.created {
		b.record.Volumes = append(b.record.Volumes, v.ID)
	}
	b.c.writeNewVolumes(b.id, &b.record)
}

func (b *volumeBatch) create(ctx context.Context, v newVolume, logf guest.Logf) (storage.Volume, error) {
	vol, err := b.c.makeVolume(ctx, v, logf)
	if err != nil {
		return vol, err
	}
	if b.record.Identities[vol.ID], err = b.c.Storages.Identity(context.WithoutCancel(ctx), vol.ID); err != nil {
		b.c.Log.Warn("cannot identify a new volume, so it remains if the task is interrupted", "volume", vol.ID, "err",
			err)
	}
	b.created = append(b.created, vol)
	b.save()
	return vol, nil
}

// end finishes the batch. After an error, it deletes the new volumes. It leaves to deleteAbandoned those that it cannot
// delete, and all of them if the transaction's outcome is unknown.
func (b *volumeBatch) end(ctx context.Context, err error) {
	defer b.release()
	if _, unknown := errors.AsType[*unknownOutcomeError](err); unknown || len(b.record.Storages) == 0 {
		return
	}
	if err != nil {
		b.created = slices.DeleteFunc(b.created, func(v storage.Volume) bool {
			err := b.c.Volumes.Delete(context.WithoutCancel(ctx), v.ID)
			if err == nil || errors.Is(err, storage.ErrNotFound) {
				return true
			}
			b.c.Log.Warn("cannot delete a new volume after an error", "volume", v.ID, "err", err)
			return false
		})
	}
	if err != nil && len(b.created) > 0 {
		b.save()
	} else if err := b.c.newVolumes().Of(b.id).Delete(); err != nil {
		b.c.Log.Warn("cannot delete the record of new volumes", "vmid", b.id, "err", err)
	}
}
