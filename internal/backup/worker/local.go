// Package worker implements backup.Engine. [Local] opens the target and the disks and moves the data. [Process] runs
// each operation in a child process, which calls [Serve], so that compression, a repository's memory, a hostile archive
// and a hung target do not affect the agent (Sauh's per-node service). A delayed agent would miss the renewal of the
// lease that lets the node run HA-managed guests.
//
// Invariant: a worker does not continue without the process that started it.
package worker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Local runs operations in this process.
type Local struct{}

var _ backup.Engine = Local{}

// withTarget opens the target, calls f, and closes the target.
func withTarget(ctx context.Context, at backup.Location, f func(backup.Target) error) error {
	target, err := open(ctx, at)
	if err != nil {
		return err
	}
	return errors.Join(f(target), target.Close())
}

// streamTarget is the subset of backup.Target that an archive.Stream also implements.
type streamTarget interface {
	Write(ctx context.Context, src backup.Source, o backup.WriteOptions) (backup.Result, error)
	Manifest(ctx context.Context, name string) (backup.Manifest, error)
	Read(ctx context.Context, name string, dst backup.Destination) error
}

// withStreamTarget is [withTarget] for a location that can be a stream.
func withStreamTarget(ctx context.Context, at backup.Location, f func(streamTarget) error) error {
	if at.Stream == nil {
		return withTarget(ctx, at, func(t backup.Target) error { return f(t) })
	}
	defer context.AfterFunc(ctx, at.Stream.Close)() // the other end may neither read nor write
	return f(archive.Stream{Pipe: at.Stream.Socket, Head: at.Stream.Head})
}

// List implements backup.Engine.
func (Local) List(ctx context.Context, at backup.Location) (all []backup.Info, err error) {
	err = withTarget(ctx, at, func(t backup.Target) (err error) {
		all, err = t.List(ctx)
		return err
	})
	return all, err
}

// Manifest implements backup.Engine.
func (Local) Manifest(ctx context.Context, at backup.Location, name string) (m backup.Manifest, err error) {
	err = withStreamTarget(ctx, at, func(t streamTarget) (err error) {
		m, err = t.Manifest(ctx, name)
		return err
	})
	return m, err
}

// Annotate implements backup.Engine.
func (Local) Annotate(ctx context.Context, at backup.Location, name string, a backup.Annotation) error {
	return withTarget(ctx, at, func(t backup.Target) error { return t.Annotate(ctx, name, a) })
}

// Delete implements backup.Engine. It tries all names, and returns the errors of all.
func (Local) Delete(ctx context.Context, at backup.Location, names ...string) error {
	return withTarget(ctx, at, func(t backup.Target) (err error) {
		storage.Phase(ctx, model.PhaseDelete)
		for _, name := range names {
			storage.ResetStallTimeout(ctx)
			if ctx.Err() != nil {
				return errors.Join(err, context.Cause(ctx))
			}
			err = errors.Join(err, t.Delete(ctx, name))
		}
		return err
	})
}

// Maintain implements backup.Engine.
func (Local) Maintain(ctx context.Context, at backup.Location) error {
	return withTarget(ctx, at, func(t backup.Target) error { return t.Maintain(ctx) })
}

// Backup implements backup.Engine.
func (Local) Backup(ctx context.Context, at backup.Location, r backup.Request) (res backup.Result, err error) {
	src := backup.Source{Manifest: r.Manifest, Images: map[string]backup.Image{}, Tree: r.Tree}
	src.Disks = slices.Clone(r.Disks)
	limit, discards := newLimiter(ctx), &discarder{}
	for i, d := range src.Disks {
		export, ok := r.Exports[d.Device]
		if !ok {
			return res, fmt.Errorf("disk %s has no source", d.Device)
		}
		image, err := openExport(ctx, d.Device, export, limit, discards)
		if err != nil {
			return res, fmt.Errorf("open disk %s: %w", d.Device, err)
		}
		defer image.close()
		switch {
		case d.Size == 0:
			src.Disks[i].Size = image.size()
		case d.Size > image.size():
			return res, fmt.Errorf("disk %s has %d bytes instead of %d", d.Device, image.size(), d.Size)
		}
		src.Images[d.Device] = image
	}
	err = withStreamTarget(ctx, at, func(t streamTarget) (err error) {
		res, err = t.Write(ctx, src, r.WriteOptions)
		return err
	})
	return res, err
}

// Restore implements backup.Engine.
func (Local) Restore(ctx context.Context, at backup.Location, name string, r backup.RestoreRequest) error {
	return withStreamTarget(ctx, at, func(t streamTarget) (err error) {
		dst := backup.Destination{Disks: map[string]io.WriterAt{}, Tree: r.Tree}
		limit := newLimiter(ctx)
		var volumes []*volume
		defer func() {
			for _, v := range volumes {
				if closeErr := v.close(); err == nil {
					err = closeErr
				}
			}
		}()
		for device, v := range r.Volumes {
			opened, err := openVolume(ctx, device, v, limit)
			if err != nil {
				return err
			}
			volumes, dst.Disks[device] = append(volumes, opened), opened
		}
		return t.Read(ctx, name, dst)
	})
}

// errNoTarget indicates a bug in the caller, not a mistake of the user.
var errNoTarget = model.Errorf(model.ErrInvalid, "the backup location names neither a directory nor a repository")
