package capture

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Scratch provides the scratch (fleecing) images of captures, which keep the old data of blocks that the guest
// overwrites. They are always local, because QEMU cannot give up a write to a storage that hangs. By default they are
// files without a name, which vanish with QEMU.
type Scratch struct {
	// Dir is a directory of this node. It has the images of disks that are not on a local directory storage, and a
	// record of each guest that may have scratch volumes.
	Dir     string
	Storage func(name string) (storage.Driver, error)
}

// Space is the scratch images of one capture.
type Space struct {
	scratch Scratch
	id      model.VMID
	// storage is where volumes are allocated, "" for files.
	storage   string
	volumes   int
	locations map[string]*location // by description
	// images are in the order of the view's disks.
	images []image
}

// image is a scratch image. volume is the volume or host path that it belongs to, and location is a key of
// Space.locations.
type image struct{ volume, location string }

// location is a file system or a storage that has scratch images.
type location struct {
	capacity func(context.Context) (storage.Capacity, error)
	// initialFree is the free space at the start of the capture.
	initialFree int64
	interval    time.Duration
	checked     time.Time
}

const (
	// storageTimeout is how long a storage may take to respond or to make progress.
	storageTimeout = time.Minute
	// maxReserve is the free space that scratch images leave to guests and to the store: a second of fast writing.
	maxReserve = 2 << 30
	// volumeInterval is the time between two checks of a storage that may have to run a program for it.
	volumeInterval = 3 * time.Second
	// fleece is part of the name of each scratch volume, as in Proxmox VE.
	fleece = "-fleece-"
)

// Reserve returns the space for a capture. fleecing is as in [Request]. The caller must call Free afterwards.
func (s Scratch) Reserve(
	ctx context.Context, id model.VMID, fleecing string, logf func(string, ...any),
) (*Space, error) {
	if err := s.Free(ctx, id); err != nil {
		return nil, err
	}
	space := &Space{scratch: s, id: id, locations: map[string]*location{}}
	if fleecing == "" {
		return space, nil
	}
	drv, err := s.Storage(fleecing)
	if err != nil {
		return nil, fmt.Errorf("fleecing storage: %w", err)
	}
	if drv.Features().Shared {
		logf("WARN: fleecing storage %s is not used, because the guest would stall if a shared storage hung; "+
			"choose a local storage", fleecing)
		return space, nil
	}
	space.storage = fleecing
	return space, s.records().Of(id).Put(fleecing)
}

// records returns the journal that has, for each guest, the fleecing storage on which it may have volumes.
func (s Scratch) records() journal.Journal[string] {
	return journal.Journal[string]{Dir: s.Dir, Suffix: ".storage"}
}

// GuestsWithVolumes returns the guests that may have scratch volumes on this node, even if they have since migrated or
// been destroyed.
func (s Scratch) GuestsWithVolumes() (ids []model.VMID) {
	for _, e := range s.records().Entries() {
		ids = append(ids, e.Guest)
	}
	return ids
}

// Free deletes the scratch images of a guest, which QEMU must have closed. It is idempotent.
func (s Scratch) Free(ctx context.Context, id model.VMID) error {
	if s.Dir == "" {
		return nil
	}
	if err := os.Remove(s.file(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	name, found, err := s.records().Of(id).Get()
	if found {
		err = s.deleteVolumes(ctx, id, name)
	}
	if err != nil {
		return fmt.Errorf("delete the scratch volumes of guest %s: %w", id, err)
	}
	return s.records().Of(id).Delete()
}

func (s Scratch) deleteVolumes(ctx context.Context, id model.VMID, name string) error {
	drv, err := s.Storage(name)
	if errors.Is(err, model.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storageTimeout)
	defer cancel()
	all, err := drv.List(ctx)
	for _, v := range all {
		if v.VMID == id && strings.Contains(v.ID, "vm-"+id.String()+fleece) {
			err = errors.Join(err, drv.Delete(ctx, v.ID))
		}
	}
	return err
}

func (s Scratch) file(id model.VMID) string { return filepath.Join(s.Dir, id.String()+".raw") }

// scratchStorage is a storage that can put a scratch file next to a volume.
type scratchStorage interface {
	Scratch(ctx context.Context, volid string, size int64) (path string, release func(), err error)
}

// For returns the function for dirty.Disk.Scratch that creates the scratch image of a disk. volume is the disk's volume
// ID or host path.
func (sp *Space) For(volume string) func(context.Context, int64) (string, func(), error) {
	return func(ctx context.Context, size int64) (path string, release func(), err error) {
		ctx, cancel := storage.WithStallTimeout(storage.WithProgress(ctx, func(int64, int64) {}), storageTimeout)
		defer cancel()
		if path, release, err = sp.create(ctx, volume, size); err != nil {
			return "", nil, fmt.Errorf("create a scratch image for %s: %w", volume, err)
		}
		return path, release, nil
	}
}

func (sp *Space) create(ctx context.Context, volume string, size int64) (string, func(), error) {
	if sp.storage != "" {
		path, err := sp.allocate(ctx, volume, size)
		return path, func() {}, err
	}
	name, _, _ := strings.Cut(volume, ":")
	drv, _ := sp.scratch.Storage(name) // a host path has none
	if scratchDriver, ok := drv.(scratchStorage); ok && !drv.Features().Shared {
		if err := sp.addImage(ctx, volume, "storage "+name, drv.Capacity, 0); err != nil {
			return "", nil, err
		}
		return scratchDriver.Scratch(ctx, volume, size)
	}
	if err := os.MkdirAll(sp.scratch.Dir, 0o700); err != nil {
		return "", nil, err
	}
	if err := sp.addImage(ctx, volume, "the file system of "+sp.scratch.Dir, sp.scratch.capacity, 0); err != nil {
		return "", nil, err
	}
	path := sp.scratch.file(sp.id)
	remove := func() { _ = os.Remove(path) } // Free tries again
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return "", nil, err
	}
	if err := errors.Join(f.Truncate(size), f.Close()); err != nil {
		remove()
		return "", nil, err
	}
	return path, remove, nil
}

func (sp *Space) allocate(ctx context.Context, volume string, size int64) (string, error) {
	drv, err := sp.scratch.Storage(sp.storage)
	if err != nil {
		return "", err
	}
	v, err := drv.Allocate(ctx, storage.Allocation{
		VMID: sp.id, Name: fmt.Sprintf("vm-%s%s%d", sp.id, fleece, sp.volumes), Format: storage.Raw, Size: size,
		Content: storage.Images,
	})
	if err != nil {
		return "", err
	}
	sp.volumes++
	if err := sp.addImage(ctx, volume, "storage "+sp.storage, drv.Capacity, volumeInterval); err != nil {
		return "", err
	}
	image, err := drv.Attach(ctx, v.ID)
	return image.Path, err
}

func (s Scratch) capacity(context.Context) (storage.Capacity, error) {
	var st unix.Statfs_t
	err := unix.Statfs(s.Dir, &st)
	total, free := int64(st.Blocks), int64(st.Bavail) //nolint:gosec // below 8 EiB
	return storage.Capacity{Total: total * st.Bsize, Available: free * st.Bsize}, err
}

// addImage records that the scratch image of volume is in the location that what describes.
func (sp *Space) addImage(
	ctx context.Context, volume, what string, capacity func(context.Context) (storage.Capacity, error),
	interval time.Duration,
) error {
	sp.images = append(sp.images, image{volume, what})
	now, err := capacity(ctx)
	sp.locations[what] = &location{capacity: capacity, initialFree: now.Available, interval: interval}
	return err
}

// Check returns storage.ErrNoSpace if the scratch images are about to use up space that guests or the node also need.
// The caller then ends the capture. If free space was low from the start, it fails once half of that is used.
func (sp *Space) Check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, volumeInterval)
	defer cancel()
	for what, p := range sp.locations {
		if time.Since(p.checked) < p.interval {
			continue
		}
		p.checked = time.Now()
		now, err := p.capacity(ctx)
		if err == nil && now.Available < min(maxReserve, now.Total/20, p.initialFree/2) {
			return model.Errorf(storage.ErrNoSpace, "%s is almost full, and has the scratch images for the blocks "+
				"that the guest overwrites meanwhile; %s", what, remedy)
		}
	}
	return nil
}

// explain returns the likely reason why QEMU could not copy the old data of the view's disk i, which QEMU does not
// report. A scratch image is local, so one that has space is a less likely cause than the disk's storage.
func (sp *Space) explain(ctx context.Context, i int, device string) error {
	ctx, cancel := context.WithTimeout(ctx, volumeInterval)
	defer cancel()
	img := sp.images[i]
	now, err := sp.locations[img.location].capacity(ctx)
	if err != nil || now.Available < min(maxReserve, now.Total/20) {
		return fmt.Errorf("the scratch image for the blocks that the guest overwrites on %s is on %s, which is full "+
			"or not responding; %s", device, img.location, remedy)
	}
	source := img.volume
	if name, _, _ := strings.Cut(source, ":"); !strings.HasPrefix(source, "/") {
		source = "storage " + name
	}
	return model.Errorf(model.ErrUnavailable, "the blocks that the guest overwrites on %s could not be saved within "+
		"%s; check %s, which has that disk, then the scratch image on %s, and retry", device, dirty.CopyTimeout, source,
		img.location)
}

// remedy is what to do about a scratch image that is full or slow.
const remedy = "free some space there, retry when the guest writes less, or give the backup another fleecing storage"
