package zfs

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// The view V is the snapshot @__view_V, which is read through the clone sauh-view-V. Retained, it is the bookmark
// #__view_V, or on zfs-fuse the snapshot @__view_V.retained.
const (
	viewPrefix      = "__view_"
	viewClonePrefix = "sauh-view-"
	retainedSuffix  = ".retained"
	// unreservedProperty is "on" for a thick zvol that has given up its reservation to make room for a view.
	unreservedProperty = "sauh:unreserved"
)

var _ storage.Viewer = (*Driver)(nil)

// isView reports whether a snapshot or bookmark belongs to a view.
func isView(name string) bool { return strings.HasPrefix(name, viewPrefix) }

// withVolume calls f with the dataset of a volume.
func (d *Driver) withVolume[T any](ctx context.Context, volid string, f func(dataset) (T, error)) (T, error) {
	return d.call(ctx, func() (none T, err error) {
		name, err := d.datasetName(volid)
		if err != nil {
			return none, err
		}
		x, err := d.find(ctx, name)
		if err != nil {
			return none, err
		}
		return f(x)
	})
}

// changeVolume is [Driver.withVolume] for an operation that returns only an error.
func (d *Driver) changeVolume(ctx context.Context, volid string, f func(dataset) error) error {
	_, err := d.withVolume(ctx, volid, func(x dataset) (struct{}, error) { return struct{}{}, f(x) })
	return err
}

// Gauge implements storage.Viewer. The space that is available to a zvol includes its reservation.
func (d *Driver) Gauge(ctx context.Context, volid string) (storage.Gauge, error) {
	return d.withVolume(ctx, volid, func(x dataset) (storage.Gauge, error) {
		if !x.zvol {
			return storage.Gauge{Dir: x.mountpoint}, nil
		}
		return storage.Gauge{
			Command: []string{"zfs", "get", "-Hp", "-o", "value", "available", x.name},
			Pattern: `^(?P<total>\d+)\n$`, Unit: 1,
		}, nil
	})
}

// Views implements storage.Viewer.
func (d *Driver) Views(ctx context.Context, volid string) ([]storage.View, error) {
	return d.withVolume(ctx, volid, func(x dataset) ([]storage.View, error) { return d.views(ctx, x) })
}

// views lists a view twice if RetainView was interrupted.
func (d *Driver) views(ctx context.Context, x dataset) (all []storage.View, err error) {
	types := "snapshot"
	if x.zvol {
		types = "snapshot,bookmark"
	}
	out, err := d.zfs(ctx, "list", "-H", "-r", "-d", "1", "-t", types, "-o", "name", x.name)
	for line := range strings.FieldsSeq(out) {
		rest := strings.TrimPrefix(line, x.name)
		if name, ok := strings.CutPrefix(rest, "#"+viewPrefix); ok {
			all = append(all, storage.View{Name: name, Retained: true})
		} else if name, ok := strings.CutPrefix(rest, "@"+viewPrefix); ok {
			name, retained := strings.CutSuffix(name, retainedSuffix)
			all = append(all, storage.View{Name: name, Retained: retained})
		}
	}
	return all, err
}

// CreateView implements storage.Viewer. The snapshot of a thick zvol reserves its data a second time. If that would
// leave the pool's other volumes little room, the zvol is thin for as long as the view exists.
func (d *Driver) CreateView(ctx context.Context, volid, name string) error {
	const room = 4 * units.GiB
	return d.changeVolume(ctx, volid, func(x dataset) error {
		pool, err := d.pool(ctx)
		if err = cmp.Or(err, d.flush(ctx, d.nameOf(x))); err != nil {
			return err
		}
		if x.zvol && pool.available < x.used+room && d.numericProperty(ctx, x.name, "refreservation") > 0 {
			if _, err := d.zfs(ctx, "set", unreservedProperty+"=on", "refreservation=none", x.name); err != nil {
				return err
			}
			x.unreserved = true
		}
		if err = d.snap(ctx, d.nameOf(x), viewPrefix+name); err != nil && x.unreserved {
			d.reserveAgain(ctx, x)
		}
		return err
	})
}

// reserveAgain makes a zvol thick again. If there is no room for that yet, the end of the next view repeats it.
func (d *Driver) reserveAgain(ctx context.Context, x dataset) {
	if _, err := d.zfs(ctx, "set", "refreservation=auto", x.name); err == nil {
		_, _ = d.zfs(ctx, "inherit", unreservedProperty, x.name) // at worst it is reserved twice
	}
}

// AttachView implements storage.Viewer.
func (d *Driver) AttachView(ctx context.Context, volid, name string) (storage.Attachment, error) {
	return d.withVolume(ctx, volid, func(x dataset) (storage.Attachment, error) {
		if err := d.layoutOf(x).clone(ctx, d.nameOf(x)+"@"+viewPrefix+name, viewClonePrefix+name); err != nil {
			return storage.Attachment{}, err
		}
		return d.attach(ctx, viewClonePrefix+name)
	})
}

// retainedView returns the full name of a view after RetainView.
func (x dataset) retainedView(name string) string {
	if x.zvol {
		return x.name + "#" + viewPrefix + name
	}
	return x.name + "@" + viewPrefix + name + retainedSuffix
}

// RetainView implements storage.Viewer.
func (d *Driver) RetainView(ctx context.Context, volid, name string) error {
	return d.changeVolume(ctx, volid, func(x dataset) error {
		command := "rename"
		if x.zvol {
			command = "bookmark"
		}
		if _, err := d.zfs(ctx, command, x.name+"@"+viewPrefix+name, x.retainedView(name)); err != nil {
			return err
		}
		return d.dropViewSnapshot(ctx, x, name)
	})
}

// DeleteView implements storage.Viewer.
func (d *Driver) DeleteView(ctx context.Context, volid, name string) error {
	return d.changeVolume(ctx, volid, func(x dataset) error { return d.deleteView(ctx, x, name) })
}

func (d *Driver) deleteView(ctx context.Context, x dataset, name string) error {
	if err := d.dropViewSnapshot(ctx, x, name); err != nil {
		return err
	}
	_, err := d.zfs(ctx, "destroy", x.retainedView(name))
	return ignoreNotFound(err)
}

func (d *Driver) dropViewSnapshot(ctx context.Context, x dataset, name string) error {
	err := d.retryWhileBusy(ctx, func() error { // its reader may still be exiting
		if err := d.destroyIfExists(ctx, viewClonePrefix+name); err != nil {
			return err
		}
		return d.dropSnapshot(ctx, d.nameOf(x), viewPrefix+name)
	})
	if err == nil && x.unreserved {
		d.reserveAgain(ctx, x)
	}
	return err
}

// dropViews deletes the views that a crash has left. It returns ErrInUse if the volume has views and is in use.
func (d *Driver) dropViews(ctx context.Context, name string) error {
	x, err := d.find(ctx, name)
	if err != nil {
		return ignoreNotFound(err)
	}
	all, err := d.views(ctx, x)
	if err != nil || len(all) == 0 {
		return err
	}
	err = d.layoutOf(x).detach(ctx, x)
	for i := 0; i < len(all) && err == nil; i++ {
		err = d.deleteView(ctx, x, all[i].Name)
	}
	return err
}

// ViewChanges implements storage.Viewer. ZFS tells them only by sending them.
func (d *Driver) ViewChanges(ctx context.Context, volid, from, to string) ([]storage.Change, error) {
	return d.withVolume(ctx, volid, func(x dataset) ([]storage.Change, error) {
		view, err := d.find(ctx, viewClonePrefix+to)
		if err != nil {
			return nil, err
		}
		object, err := d.imageObject(ctx, view)
		if err != nil {
			return nil, err
		}
		r, w := io.Pipe()
		sent := make(chan error, 1)
		go func() {
			sent <- d.runSend(ctx, w, append(x.sendOptions(x.retainedView(from), false), x.name+"@"+viewPrefix+to)...)
			_ = w.Close()
		}()
		changes, err := readChanges(r, object, view.size)
		_, _ = io.Copy(io.Discard, r) // reading the pipe cannot fail
		return changes, d.storageError(errors.Join(<-sent, err))
	})
}
