package snapsync

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Retention says which of a guest's replicas a target keeps: these volumes, each with only this one of the job
// snapshots. Without volumes, all replicas of the guest are deleted.
type Retention struct {
	Job      string   `json:"job"`
	Snapshot string   `json:"snapshot"`
	Volumes  []string `json:"volumes"`
}

// has reports whether a volume is kept. It ignores the base in the ID of a linked clone, which its replica does not
// have.
func (k Retention) has(volume string) bool {
	return slices.ContainsFunc(k.Volumes, func(v string) bool { return pveconf.SameVolume(v, volume) })
}

// Receiver manages the replicas on a target's storages. A volume's lineage is the list of its snapshots, and a mark is
// the name and ID of one of them. A job snapshot is one that a replication job took, not the user.
type Receiver struct {
	// Storages returns this node's storages that can hold replicas, by name.
	Storages func() (map[string]Storage, error)
}

func (k Receiver) storageOf(volume string) (Storage, error) {
	all, err := k.Storages()
	if err != nil {
		return nil, err
	}
	name, _, _ := strings.Cut(volume, ":")
	if s := all[name]; s != nil {
		return s, nil
	}
	return nil, model.Errorf(model.ErrUnavailable, "the target has no storage %s that can hold a replica of %s",
		name, volume)
}

// Lineages returns the lineages of those volumes that exist.
func (k Receiver) Lineages(ctx context.Context, volumes []string) (map[string]storage.Lineage, error) {
	out := map[string]storage.Lineage{}
	for _, v := range volumes {
		s, err := k.storageOf(v)
		if err != nil {
			return nil, err
		}
		l, err := s.Lineage(ctx, v)
		if errors.Is(err, storage.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		out[v] = l
	}
	return out, nil
}

// LineagesWithPartials is like Lineages, but also reports the partial transfers of interrupted streams: as a resume
// token (storage.Resumer), or as the segments received so far (storage.Stager).
func (k Receiver) LineagesWithPartials(ctx context.Context, volumes []string) (map[string]storage.Lineage, error) {
	out, err := k.Lineages(ctx, volumes)
	if err != nil {
		return nil, err
	}
	for _, v := range volumes {
		s, err := k.storageOf(v)
		if err != nil {
			return nil, err
		}
		l, exists := out[v]
		if stager, ok := s.(storage.Stager); ok && (l.Replica || !exists) {
			staging, err := stager.Staging(ctx, v)
			if err != nil {
				return nil, err
			}
			l.Replica, l.Staging = true, &staging
			out[v] = l
		}
		r, ok := s.(storage.Resumer)
		if !ok {
			continue
		}
		tokens, err := r.ResumeTokens(ctx)
		if err != nil {
			return nil, err
		}
		if token := resumeTokenOf(tokens, v); token != "" && (l.Replica || !exists) {
			l.Replica, l.ResumeToken = true, token
			out[v] = l
		}
	}
	return out, nil
}

// Digests calls storage.Stager.Digests on the volume's storage.
func (k Receiver) Digests(ctx context.Context, volume, base string, ranges []storage.Range) ([]byte, error) {
	s, err := k.storageOf(volume)
	if err != nil {
		return nil, err
	}
	stager, ok := s.(storage.Stager)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "the storage of %s cannot compare replicas", volume)
	}
	return stager.Digests(ctx, volume, base, ranges)
}

// resumeTokenOf returns the resume token of a volume's partial transfer, under any of the volume's names, or "".
func resumeTokenOf(tokens map[string]string, volume string) string {
	for v, token := range tokens {
		if pveconf.SameVolume(v, volume) {
			return token
		}
	}
	return ""
}

// Receive receives a full or incremental stream. A full one replaces the existing replica, but only once it has arrived
// completely.
func (k Receiver) Receive(ctx context.Context, volume string, t Transfer, from io.Reader) error {
	s, err := k.storageOf(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	switch {
	case errors.Is(err, storage.ErrNotFound):
	case err != nil:
		return err
	case !l.Replica:
		return notAReplica(volume)
	}
	exists := err == nil
	if !t.Whole {
		if err := rewind(ctx, s, volume, l.Marks, t); err != nil {
			return err
		}
	}
	err = s.ReceiveInto(ctx, volume, from)
	if t.Whole && exists && errors.Is(err, storage.ErrNoSpace) {
		return model.Errorf(storage.ErrNoSpace, "the target lacks space for a new replica of %s in addition to the "+
			"old one; free up space there, or remove the job with its replicas and add it again (%v)", volume, err)
	}
	return err
}

// rewind makes the snapshot that an incremental stream follows the replica's newest.
func rewind(ctx context.Context, s Storage, volume string, marks []storage.Mark, t Transfer) error {
	if t.Base == "" {
		for _, m := range marks[lastJobSnapshot(marks)+1:] {
			if err := s.DeleteSnapshot(ctx, volume, m.Snapshot); err != nil {
				return err
			}
		}
		return nil
	}
	for _, name := range t.Obsolete {
		_ = s.DeleteSnapshot(ctx, volume, name) // a hold or a clone must not stop replication; the next sync retries
	}
	if n := len(marks); n > 0 && marks[n-1].Snapshot == t.Base {
		return nil
	}
	return s.Demote(ctx, volume, t.Base) // unlike deleting the later snapshots, this also reverts their data
}

// Prune deletes the replicas of a guest that keep does not list, and all job snapshots of the others except
// keep.Snapshot.
func (k Receiver) Prune(ctx context.Context, id model.VMID, keep Retention) error {
	all, err := k.Storages()
	if err != nil {
		return err
	}
	var errs []error
	for _, s := range all {
		volumes, err := s.List(ctx)
		errs = append(errs, err)
		for _, v := range volumes {
			if v.VMID == id {
				errs = append(errs, pruneVolume(ctx, s, v.ID, keep))
				storage.ResetStallTimeout(ctx)
			}
		}
		if r, ok := s.(storage.Resumer); ok {
			errs = append(errs, prunePartialTransfers(ctx, r, id, keep))
		}
		if stager, ok := s.(storage.Stager); ok {
			errs = append(errs, stager.DropPartials(ctx, id, keep.has))
		}
	}
	return errors.Join(errs...)
}

func prunePartialTransfers(ctx context.Context, r storage.Resumer, id model.VMID, keep Retention) error {
	tokens, err := r.ResumeTokens(ctx)
	errs := []error{err}
	for v := range tokens {
		store, _, _ := strings.Cut(v, ":")
		if _, owner, err := storage.SplitBlock(store, v); err == nil && owner == id && !keep.has(v) {
			errs = append(errs, r.Forget(ctx, v))
		}
	}
	return errors.Join(errs...)
}

func pruneVolume(ctx context.Context, s Storage, volume string, keep Retention) error {
	l, err := s.Lineage(ctx, volume)
	if err != nil || !l.Replica {
		return err
	}
	if keep.has(volume) {
		// This includes the snapshots of jobs to other nodes, which are left from the time when this node owned the
		// guest.
		return dropSnapshots(ctx, s, volume, func(name string) bool {
			return name != keep.Snapshot && IsJobSnapshot(name)
		})
	}
	return s.Delete(ctx, volume)
}

// CheckAt returns model.ErrConflict unless a volume is a replica whose last sync is the given snapshot.
func (k Receiver) CheckAt(ctx context.Context, volume, snapshot string) error {
	s, err := k.storageOf(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	if last := lastJobSnapshot(l.Marks); err == nil && (!l.Replica || last < 0 || l.Marks[last].Snapshot != snapshot) {
		err = model.Errorf(model.ErrConflict, "there is no replica of %s at snapshot %s", volume, snapshot)
	}
	return err
}

// Promote turns a replica into a writable disk. It is idempotent.
func (k Receiver) Promote(ctx context.Context, volume string) error {
	s, err := k.storageOf(volume)
	if err != nil {
		return err
	}
	return s.Promote(ctx, volume)
}

// Demote turns a disk that its guest no longer uses back into a replica at a snapshot. The later writes are on the
// guest's new disk. It returns storage.ErrNotFound if the disk cannot be rolled back to the snapshot, and does nothing
// for a replica.
func (k Receiver) Demote(ctx context.Context, volume, snapshot string) error {
	s, err := k.storageOf(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	if err != nil || l.Replica {
		return err
	}
	return s.Demote(ctx, volume, snapshot)
}
