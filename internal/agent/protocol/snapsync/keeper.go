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

// Keep is what a target keeps of a guest: these volumes, and of the snapshots that jobs have made this one. No volumes means that all replicas of the guest go.
type Keep struct {
	Job      string   `json:"job"`
	Snapshot string   `json:"snapshot"`
	Volumes  []string `json:"volumes"`
}

// has: the guest's file may name a clone behind its base, which its copy does not have.
func (k Keep) has(volume string) bool {
	return slices.ContainsFunc(k.Volumes, func(v string) bool { return pveconf.SameVolume(v, volume) })
}

// Keeper has the replicas on a target's storages.
type Keeper struct {
	// Storages are those of this node that can have replicas, by name.
	Storages func() (map[string]Storage, error)
}

func (k Keeper) of(volume string) (Storage, error) {
	all, err := k.Storages()
	if err != nil {
		return nil, err
	}
	name, _, _ := strings.Cut(volume, ":")
	if s := all[name]; s != nil {
		return s, nil
	}
	return nil, model.Errorf(model.ErrUnavailable, "the target has no storage %s that can hold a replica of %s", name, volume)
}

// Lineages are those of the volumes that are there.
func (k Keeper) Lineages(ctx context.Context, volumes []string) (map[string]storage.Lineage, error) {
	out := map[string]storage.Lineage{}
	for _, v := range volumes {
		s, err := k.of(v)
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

// Begun is Lineages, and says also what has come of volumes when a stream broke off.
func (k Keeper) Begun(ctx context.Context, volumes []string) (map[string]storage.Lineage, error) {
	out, err := k.Lineages(ctx, volumes)
	if err != nil {
		return nil, err
	}
	for _, v := range volumes {
		s, err := k.of(v)
		if err != nil {
			return nil, err
		}
		l, there := out[v]
		if stager, ok := s.(storage.Stager); ok && (l.Replica || !there) {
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
		parts, err := r.Parts(ctx)
		if err != nil {
			return nil, err
		}
		if part := partOf(parts, v); part != "" && (l.Replica || !there) {
			l.Replica, l.Part = true, part
			out[v] = l
		}
	}
	return out, nil
}

// Digests is that of storage.Stager.
func (k Keeper) Digests(ctx context.Context, volume, base string, ranges []storage.Range) ([]byte, error) {
	s, err := k.of(volume)
	if err != nil {
		return nil, err
	}
	stager, ok := s.(storage.Stager)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "the storage of %s cannot compare replicas", volume)
	}
	return stager.Digests(ctx, volume, base, ranges)
}

// partOf is what has come of a volume, under whichever of its names.
func partOf(parts map[string]string, volume string) string {
	for v, part := range parts {
		if pveconf.SameVolume(v, volume) {
			return part
		}
	}
	return ""
}

// Take receives a volume, or its changes. A whole volume replaces the replica that is there, which stays until the new one has arrived.
func (k Keeper) Take(ctx context.Context, volume string, t Transfer, from io.Reader) error {
	s, err := k.of(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	switch {
	case errors.Is(err, storage.ErrNotFound):
	case err != nil:
		return err
	case !l.Replica:
		return noCopy(volume)
	}
	there := err == nil
	if !t.Whole {
		if err := rewind(ctx, s, volume, l.Marks, t); err != nil {
			return err
		}
	}
	err = s.ReceiveInto(ctx, volume, from)
	if t.Whole && there && errors.Is(err, storage.ErrNoSpace) {
		return model.Errorf(storage.ErrNoSpace, "the target lacks space for a new replica of %s in addition to the old one; free up space there, or "+
			"remove the job with its replicas and add it again (%v)", volume, err)
	}
	return err
}

// rewind makes the snapshot that an incremental stream follows the replica's newest.
func rewind(ctx context.Context, s Storage, volume string, marks []storage.Mark, t Transfer) error {
	if t.Base == "" {
		for _, m := range marks[lastMade(marks)+1:] {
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

// Tidy removes the replicas of a guest that are not to be kept, and other jobs' snapshots and older ones of the rest.
func (k Keeper) Tidy(ctx context.Context, id model.VMID, keep Keep) error {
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
				errs = append(errs, tidyVolume(ctx, s, v.ID, keep))
				storage.Advanced(ctx)
			}
		}
		if r, ok := s.(storage.Resumer); ok {
			errs = append(errs, tidyParts(ctx, r, id, keep))
		}
		if stager, ok := s.(storage.Stager); ok {
			errs = append(errs, stager.DropPartials(ctx, id, keep.has))
		}
	}
	return errors.Join(errs...)
}

func tidyParts(ctx context.Context, r storage.Resumer, id model.VMID, keep Keep) error {
	parts, err := r.Parts(ctx)
	errs := []error{err}
	for v := range parts {
		store, _, _ := strings.Cut(v, ":")
		if _, of, err := storage.SplitBlock(store, v); err == nil && of == id && !keep.has(v) {
			errs = append(errs, r.Forget(ctx, v))
		}
	}
	return errors.Join(errs...)
}

func tidyVolume(ctx context.Context, s Storage, volume string, keep Keep) error {
	l, err := s.Lineage(ctx, volume)
	if err != nil || !l.Replica {
		return err
	}
	if keep.has(volume) {
		// Also those of jobs to other nodes: the guest was here once, and what it has here now is this job's.
		return dropSnapshots(ctx, s, volume, func(name string) bool { return name != keep.Snapshot && Made(name) })
	}
	return s.Delete(ctx, volume)
}

// At returns model.ErrConflict unless there is a copy of a volume, as it was at a snapshot.
func (k Keeper) At(ctx context.Context, volume, snapshot string) error {
	s, err := k.of(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	if last := lastMade(l.Marks); err == nil && (!l.Replica || last < 0 || l.Marks[last].Snapshot != snapshot) {
		err = model.Errorf(model.ErrConflict, "there is no replica of %s at snapshot %s", volume, snapshot)
	}
	return err
}

// Own makes a guest's own disk of a copy. It may be repeated.
func (k Keeper) Own(ctx context.Context, volume string) error {
	s, err := k.of(volume)
	if err != nil {
		return err
	}
	return s.Promote(ctx, volume)
}

// Return makes a copy again of a disk that is its guest's no more, as it was at a snapshot; a copy stays as it is. What was written since is on the guest's new disk.
// storage.ErrNotFound if the disk cannot go back there. It may be repeated.
func (k Keeper) Return(ctx context.Context, volume, snapshot string) error {
	s, err := k.of(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	if err != nil || l.Replica {
		return err
	}
	return s.Demote(ctx, volume, snapshot)
}
