package lxcct

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// pointInTime is a direct volume (one that the kernel accesses itself) as of a backup's instant.
type pointInTime interface {
	// take is called while the file systems are frozen.
	take(ctx context.Context) error
	// export returns the data, with its mark and its changes if the backup has a track.
	export(ctx context.Context) (mark string, e backup.Export, err error)
	// end frees the data. With keep, the next backup of the track is compared with it.
	end(ctx context.Context, keep bool) error
}

// directCapture has the direct volumes of a backup. Each block that the container overwrites meanwhile takes space, so
// the backup is aborted before the container would be frozen for lack of it.
type directCapture struct {
	// track names the series of incremental backups, or is "".
	track   string
	volumes map[string]pointInTime // by key

	// aborted ends with the reason for which the backup must stop.
	aborted context.Context //nolint:containedctx // it is a signal, and scopes no call
	abort   context.CancelCauseFunc
	watcher sync.WaitGroup
}

func newDirectCapture(track string) *directCapture {
	c := &directCapture{track: track, volumes: map[string]pointInTime{}}
	c.aborted, c.abort = context.WithCancelCause(context.Background())
	return c
}

// addClone adds an image on XFS. The slow part of its clone comes first, so that the freeze is short.
func (c *directCapture) addClone(container *Container, m lxc.Mount) error {
	f, err := reflink.Clone(m.Image.Path)
	if err != nil {
		return fmt.Errorf("%s: %w", m.Key, err)
	}
	clone := volumeserver.Clone{Track: c.track, Mark: rand.Text(), Path: reflink.Path(f)}
	c.volumes[m.Key] = imageClone{container, m, f, clone}
	return nil
}

func (c *directCapture) addView(key string, views dirty.Views) {
	c.volumes[key] = driverView{views, c.track, views.NewName(c.track)}
}

func (c *directCapture) take(ctx context.Context) error {
	for key, v := range c.volumes {
		if err := v.take(ctx); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
	}
	return nil
}

// watch aborts the backup when the storage of a volume runs low. On one that has little space from the start, a backup
// may still use some.
func (c *directCapture) watch(container *Container) {
	const allowance = 64 << 20
	for key := range c.volumes {
		limit := min(volumeserver.Reserve*3/2, container.FreeSpace(key)-allowance)
		c.watcher.Go(func() {
			for wait.Sleep(c.aborted, 100*time.Millisecond) {
				if container.FreeSpace(key) < limit {
					c.abort(model.Errorf(storage.ErrNoSpace, "the backup was cancelled so that the container can "+
						"continue: the storage of %s is almost full; free some space and retry", key))
				}
			}
		})
	}
}

// end frees the volumes. If the backup was stored, the next one of its track is compared with them.
func (c *directCapture) end(ctx context.Context, stored bool) (err error) {
	keep := stored && c.track != "" && c.aborted.Err() == nil
	c.abort(nil)
	c.watcher.Wait()
	for _, v := range c.volumes {
		err = errors.Join(err, v.end(ctx, keep))
	}
	return err
}

// imageClone is a reflink of an image file.
type imageClone struct {
	container *Container
	mount     lxc.Mount
	file      *os.File
	clone     volumeserver.Clone
}

func (i imageClone) take(context.Context) error {
	_, err := reflink.Update(i.file, i.mount.Image.Path)
	return err
}

func (i imageClone) export(ctx context.Context) (string, backup.Export, error) {
	export := backup.Export{Path: i.clone.Path, Format: string(storage.Raw)}
	if i.clone.Track == "" {
		return "", export, nil
	}
	changes, err := i.container.ChangesIn(ctx, i.mount.Key, i.clone)
	export.Base = changes.Base
	for _, r := range changes.Ranges {
		export.Changes = append(export.Changes, backup.Extent{Offset: r.Offset, Length: r.Length})
	}
	return i.clone.Mark, export, err
}

func (i imageClone) end(ctx context.Context, keep bool) error {
	if keep {
		_ = i.container.KeepClone(ctx, i.mount.Key, i.clone) // otherwise the next backup reads more
	}
	return i.file.Close()
}

// driverView is a view of a storage.Viewer. Its name is the backup's mark.
type driverView struct {
	dirty.Views
	track, name string
}

func (v driverView) take(ctx context.Context) error {
	return v.Driver.CreateView(ctx, v.Volume, v.name)
}

func (v driverView) export(ctx context.Context) (string, backup.Export, error) {
	view, err := v.Driver.AttachView(ctx, v.Volume, v.name)
	export := backup.Export{Path: view.Path, Format: string(view.Format)}
	if err != nil || v.track == "" {
		return "", export, err
	}
	var changes []storage.Change
	if export.Base, changes, err = v.Changes(ctx, v.track, v.name); err != nil && ctx.Err() == nil {
		backup.Logf(ctx, "WARN: reading all of %s, because its changes cannot be listed: %v", v.Volume, err)
		err = nil
	}
	for _, c := range changes {
		export.Changes = append(export.Changes, backup.Extent(c))
	}
	return v.name, export, err
}

func (v driverView) end(ctx context.Context, keep bool) error {
	if keep && v.Retain(ctx, v.track, v.name) == nil { // otherwise the next backup reads more
		return nil
	}
	return v.Driver.DeleteView(ctx, v.Volume, v.name)
}
