package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/storage"
)

// Containers finds this node's running containers, and changes the file systems of stopped ones.
type Containers interface {
	// Running returns nil unless the guest is a container that runs here.
	Running(id model.VMID) Container
	// CheckStorage refuses a storage whose content types do not allow the volumes of containers.
	CheckStorage(name string) error
	// GrowFilesystem extends the file system on a volume that is not in use to the volume's size. It is idempotent.
	GrowFilesystem(ctx context.Context, volume string) error
	// ImageSizeFor returns the size of a volume that can hold the files in a directory.
	ImageSizeFor(ctx context.Context, dir string) (int64, error)
	// CopyFiles creates a file system on a new volume, with the files in a directory.
	CopyFiles(ctx context.Context, dir, volume string) error
	// ResetIdentity removes from a new clone's root file system what identified its source.
	ResetIdentity(ctx context.Context, id model.VMID, conf *pveconf.Guest) error
}

// Container is a running container.
type Container interface {
	// PID identifies this run of the container.
	PID() int
	Volumes() []ServedVolume
	// SnapshotImages creates an internal snapshot of qcow2 volumes, atomically. DeleteImageSnapshot is idempotent.
	SnapshotImages(ctx context.Context, name string, keys []string) error
	DeleteImageSnapshot(ctx context.Context, name, key string) error
	// Copier returns the same copier for a volume until the container stops.
	Copier(key string) VolumeCopier
	// CheckListed returns an error if it uses a volume that its configuration lacks.
	CheckListed(mounts []pveconf.Mount) error
	// FreezeFilesystems writes out all file systems and blocks writes until Thaw, or until the agent (the per-node
	// daemon) exits.
	FreezeFilesystems(ctx context.Context) error
	// Thaw is idempotent.
	Thaw(ctx context.Context) error
	// Grow extends the image and the mounted file system of a mount point to size bytes.
	Grow(ctx context.Context, key string, size int64) error
	// Halt shuts the container down, and kills it after timeout. It returns when nothing writes to the volumes any
	// more. The storage daemon runs until End. It is idempotent.
	Halt(ctx context.Context, timeout time.Duration) error
	// End stops the container at once and returns when nothing of it is left.
	End(ctx context.Context) error
}

// VolumeCopier copies a volume that is in use, in passes. Each writes [storage.Changes] to w, and returns the number of
// bytes that it read. The copy is consistent after a pass during which nothing wrote.
type VolumeCopier interface {
	// SendAll sends all data.
	SendAll(ctx context.Context, w io.Writer) (int64, error)
	// SendChanges sends what was written since the previous pass began. After an error, only SendAll can complete the
	// copy.
	SendChanges(ctx context.Context, w io.Writer) (int64, error)
	// End stops tracking writes, even if that began before an agent restart. It is idempotent.
	End(ctx context.Context) error
}

// ServedVolume is a volume that a running container has mounted.
type ServedVolume struct {
	Key, Volume string
	ReadOnly    bool
}

// container implements volumeHolder.
type container struct {
	Container
	id model.VMID
}

func (c container) guest() model.VMID { return c.id }

func (c container) served(volume string) (ServedVolume, bool) {
	for _, v := range c.Volumes() {
		if v.Volume == volume {
			return v, true
		}
	}
	return ServedVolume{}, false
}

func (c container) snapshotImages(ctx context.Context, name string, all []disk) error {
	var keys []string
	for _, d := range all {
		v, _ := c.served(d.volume)
		keys = append(keys, v.Key)
	}
	return c.SnapshotImages(ctx, name, keys)
}

func (c container) deleteImageSnapshot(ctx context.Context, name string, d disk) error {
	v, _ := c.served(d.volume)
	return c.DeleteImageSnapshot(ctx, name, v.Key)
}

func (c container) hasWritable(d disk) bool {
	v, mounted := c.served(d.volume)
	return mounted && !v.ReadOnly
}

func (c container) volumes(writable bool) (all []string) {
	for _, v := range c.Volumes() {
		if !writable || !v.ReadOnly {
			all = append(all, v.Volume)
		}
	}
	return all
}

// pause freezes the file systems. The container's processes keep running until they write.
func (c container) pause(ctx context.Context) (resume func() error, err error) {
	resume = func() error { return c.thaw(ctx) }
	short, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()
	if err := c.FreezeFilesystems(short); err != nil {
		return nil, errors.Join(fmt.Errorf("freeze the container's file systems: %w", err), resume())
	}
	return resume, nil
}

func (c container) thaw(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
	defer cancel()
	if err := c.Thaw(ctx); err != nil {
		return fmt.Errorf("thaw the container's file systems: %w", err)
	}
	return nil
}

// checkMounts refuses a snapshot that would lack a volume of a running container, or be inside an image that the
// container has opened read-only, which nothing can write.
func (s *Service) checkMounts(id model.VMID, conf *pveconf.Guest, by map[string]storage.Maker) error {
	h, _ := s.holderOf(id) // taking the snapshot reports the error
	c, running := h.(container)
	if !running {
		return nil
	}
	for _, v := range c.Volumes() {
		if v.ReadOnly && by[v.Key] == storage.ByQEMU {
			return model.Errorf(model.ErrBusy,
				"%s is a read-only qcow2 volume and cannot get a snapshot while CT %s is running; stop it first",
				v.Key, id)
		}
	}
	return c.CheckListed(conf.Container().Mounts)
}

// growContainer enlarges a container's volume and its file system. h is nil if the container is stopped.
func (s *Service) growContainer(
	ctx context.Context, id model.VMID, h volumeHolder, volume string, size int64, logf Logf,
) error {
	var served ServedVolume
	var open bool
	c, running := h.(container)
	if running {
		served, open = c.served(volume)
	}
	if served.ReadOnly {
		return model.Errorf(model.ErrBusy, "%s is mounted read-only and cannot be resized while CT %s is running; "+
			"stop it first", served.Key, id)
	}
	err := s.growVolume(ctx, volume, size, open)
	if err != nil {
		return err
	}
	if open {
		err = runToCompletion(ctx, "the resize", logf, func(ctx context.Context) error {
			return c.Grow(ctx, served.Key, size)
		})
	} else {
		err = runToCompletion(ctx, "the resize", logf, func(ctx context.Context) error {
			// Not even a stall cancels it, because an interrupted resize2fs can damage the file system.
			return s.Containers.GrowFilesystem(context.WithoutCancel(ctx), volume)
		})
	}
	if err != nil {
		return fmt.Errorf("%w; %s may already be larger, so specify an absolute size next time", err, volume)
	}
	return nil
}

// checkContentType returns an error if a storage does not allow a container's volumes. "" is a storage that the guest
// already uses. For a VM, the driver checks this when it creates the volume.
func (s *Service) checkContentType(name string, kind model.GuestKind) error {
	if kind != model.CT || name == "" {
		return nil
	}
	return s.Containers.CheckStorage(name)
}

// containerIdentity returns the keys that distinguish the clone of a container from its source.
func (s *Service) containerIdentity(conf *pveconf.Guest, clone model.VMID) map[string]string {
	set := map[string]string{"hostname": "CT" + clone.String()}
	for _, n := range conf.Nets() {
		set[n.Key] = pveconf.KeysOf(model.CT).Print(n.Key, n.Props.Set("hwaddr", s.NewMAC()))
	}
	return set
}

// resetIdentity finishes the clone of a container.
func (s *Service) resetIdentity(ctx context.Context, clone model.VMID) error {
	conf, err := s.Files.Read(ctx, clone)
	if err != nil {
		return err
	}
	if err := s.Containers.ResetIdentity(ctx, clone, conf); err != nil {
		return fmt.Errorf("reset the identity of CT %s: %w", clone, err)
	}
	return nil
}

// checkCloneSource refuses to copy the live volumes of a container. Its storage daemon cannot mirror them.
func (s *Service) checkCloneSource(id model.VMID, from *pveconf.Guest, r CloneRequest) error {
	if from.Kind() != model.CT || r.Snapshot != "" {
		return nil
	}
	h, err := s.holderOf(id)
	if h != nil {
		return model.Errorf(model.ErrBusy, "Full clone of a running container is only possible from a snapshot; "+
			"create one with `sauh ct snapshot %s NAME` and clone that, or stop the container", id)
	}
	return err
}

// PrefersRaw reports whether a storage's container volumes should be raw files: they have snapshots and clones by
// reflink there, and the kernel can access them directly. drv may be nil.
func PrefersRaw(ctx context.Context, drv storage.Driver) bool {
	files, ok := drv.(interface{ ClonesByReflink(context.Context) bool })
	return ok && files.ClonesByReflink(ctx)
}

// losesSnapshots reports whether a raw copy of a container's volume could have no snapshots, although the volume can,
// and so could a qcow2 copy.
func (s *Service) losesSnapshots(ctx context.Context, d disk, to storage.Driver) bool {
	from, _ := s.Storage(storageOf(d.volume)) // the copy reports an error
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return pveconf.IsMountKey(d.key) && storage.FormatOn(to, storage.QCOW2) == storage.QCOW2 &&
		PrefersRaw(ctx, from) && !PrefersRaw(ctx, to)
}

// subvolumeImageSize returns the size of the image that a copy of a subvolume becomes: its limit, or what its files
// need if that is more.
func (s *Service) subvolumeImageSize(ctx context.Context, src storage.Source) (int64, error) {
	needed, err := s.Containers.ImageSizeFor(ctx, src.File)
	if src.Size == 0 {
		needed += pveconf.UnlimitedSize
	}
	return max(src.Size, needed), err
}

// copySubvolume copies the files of a subvolume into a new image. unchanged fails while something could write them.
func (s *Service) copySubvolume(
	ctx context.Context, src storage.Source, unchanged func() error, to string, a storage.Allocation,
) (v storage.Volume, err error) {
	drv, err := s.Storage(to)
	if err = cmp.Or(err, unchanged()); err != nil {
		return v, err
	}
	if a.Size, err = s.subvolumeImageSize(ctx, src); err != nil {
		return v, err
	}
	if a.Content = storage.RootDir; a.Format == "" && !PrefersRaw(ctx, drv) { // so that it can have snapshots
		a.Format = storage.FormatOn(drv, storage.QCOW2)
	}
	// The caller has reserved the subvolume's limit, or needs none because the copy replaces it.
	excess := func(context.Context) ([]int64, error) { return []int64{a.Size - src.Size}, nil }
	if a.Size > src.Size {
		unreserve, err := s.reserve(ctx, quota.Change{ID: a.VMID, NewVolumes: excess})
		if err != nil {
			return v, err
		}
		defer unreserve()
	}
	if v, err = drv.Allocate(ctx, a); err != nil {
		return v, err
	}
	if err := cmp.Or(s.Containers.CopyFiles(ctx, src.File, v.ID), unchanged()); err != nil {
		return storage.Volume{}, errors.Join(err, s.delete(context.WithoutCancel(ctx), v.ID))
	}
	return v, nil
}

// prepareSnapshots shortens the freeze of a container; see storage.SnapshotPreparer.
func (s *Service) prepareSnapshots(ctx context.Context, all []disk) (_ context.Context, release func()) {
	if len(all) == 0 {
		return ctx, func() {}
	}
	ctx, releaseRest := s.prepareSnapshots(ctx, all[1:])
	drv, _ := s.Storage(storageOf(all[0].volume)) // the snapshot reports an error
	preparer, ok := drv.(storage.SnapshotPreparer)
	if !ok {
		return ctx, releaseRest
	}
	ctx, releaseFirst := preparer.PrepareSnapshot(ctx, all[0].volume)
	return ctx, func() { releaseFirst(); releaseRest() }
}
