package lxcct

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// clones are the images of a container's direct volumes (those that the kernel accesses itself) at one instant, as
// reflinks. Each block that the container overwrites while they exist takes space, so they are emptied, and the backup
// fails, before the container would be frozen for lack of it.
type clones struct {
	container *Container
	// track names the series of incremental backups, or is "". mark identifies this instant in it.
	track, mark string
	files       map[string]*os.File // by key

	stop    context.CancelFunc
	watcher sync.WaitGroup
	// emptied is the key of the volume whose storage ran low. It is set before the clones lose their content.
	emptied atomic.Pointer[string]
}

// cloneImages returns nil if there are no mounts. Otherwise the caller calls update while the file systems are
// frozen, and then end. The slow part comes first, so that the freeze is short.
func cloneImages(container *Container, mounts []lxc.Mount, track string) (*clones, error) {
	if len(mounts) == 0 {
		return nil, nil
	}
	c := &clones{container: container, track: track, mark: rand.Text(), files: map[string]*os.File{}}
	c.stop = func() {}
	for _, m := range mounts {
		f, err := reflink.Clone(m.Image.Path)
		if err != nil {
			c.close()
			return nil, fmt.Errorf("%s: %w", m.Key, err)
		}
		c.files[m.Key] = f
	}
	return c, nil
}

// update makes the clones consistent, and starts to watch the free space. It does nothing if c is nil.
func (c *clones) update() error {
	if c == nil {
		return nil
	}
	var ctx context.Context
	ctx, c.stop = context.WithCancel(context.Background())
	for key, f := range c.files {
		if _, err := reflink.Update(f, c.container.mount(key).Image.Path); err != nil {
			return fmt.Errorf("%s: %w", key, err)
		}
		limit := lowSpace(f)
		c.watcher.Go(func() {
			for wait.Sleep(ctx, 100*time.Millisecond) {
				if fs, err := sys.StatFS(reflink.Path(f)); err == nil && fs.Available < limit {
					c.emptied.Store(&key)
					_ = f.Truncate(0) // at worst the container is frozen until the backup has ended
					return
				}
			}
		})
	}
	return nil
}

// lowSpace returns the free space, in bytes, at which a clone is given up. On a storage that has less from the start,
// a backup may still use a little.
func lowSpace(clone *os.File) int64 {
	const allowance = 64 << 20
	fs, _ := sys.StatFS(reflink.Path(clone))
	return min(volumeserver.Reserve*3/2, fs.Available-allowance)
}

func (c *clones) has(key string) bool { return c != nil && c.files[key] != nil }

func (c *clones) clone(key string) volumeserver.Clone {
	return volumeserver.Clone{Track: c.track, Mark: c.mark, Path: reflink.Path(c.files[key])}
}

func (c *clones) export(ctx context.Context, key string) (backup.Disk, backup.Export, error) {
	disk, export := backup.Disk{Device: key}, backup.Export{Path: c.clone(key).Path, Format: string(storage.Raw)}
	if c.track == "" {
		return disk, export, nil
	}
	changes, err := c.container.ChangesIn(ctx, key, c.clone(key))
	if err != nil {
		return disk, export, fmt.Errorf("find the changes to %s: %w", key, err)
	}
	disk.Mark, export.Base = c.mark, changes.Base
	for _, r := range changes.Ranges {
		export.Changes = append(export.Changes, backup.Extent(r))
	}
	return disk, export, nil
}

// confirm implements capture.Capture.Confirm.
func (c *clones) confirm(context.Context) error {
	if key := c.emptied.Load(); key != nil {
		return model.Errorf(storage.ErrNoSpace, "the backup was cancelled so that the container can continue: the "+
			"storage of %s is almost full; free some space and retry", *key)
	}
	return nil
}

// end frees the clones. If the backup was stored, the next one of its track is compared with them.
func (c *clones) end(ctx context.Context, stored bool) {
	c.stop()
	c.watcher.Wait()
	if stored && c.track != "" && c.confirm(ctx) == nil {
		for key := range c.files {
			_ = c.container.KeepClone(ctx, key, c.clone(key)) // otherwise the next backup reads more
		}
	}
	c.close()
}

func (c *clones) close() {
	for _, f := range c.files {
		f.Close()
	}
}
