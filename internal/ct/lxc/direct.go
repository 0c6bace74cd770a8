package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// The kernel writes a direct volume itself, so its I/O passes through neither the storage daemon nor the volume server.
// It is a block device, an image file with a loop device, or a subvolume. Reflinks or the driver's views replace the
// daemon's point-in-time views and dirty bitmaps.

// gauge returns the means to measure the free space of a direct volume.
func (m Mount) gauge() storage.Gauge {
	if m.Gauge != nil {
		return *m.Gauge
	}
	return storage.Gauge{Dir: filepath.Dir(m.Image.Path)}
}

// canBeDirect reports whether an image for which [Mount.Direct] was requested qualifies. On a storage that is almost
// full it does not, because it would be frozen at once, and its user could not even delete files.
func (m Mount) canBeDirect(ctx context.Context) bool {
	if m.ReadOnly || m.Image.Format != storage.Raw {
		return false
	}
	if m.Gauge == nil {
		info, err := os.Lstat(m.Image.Path)
		if err != nil || !info.Mode().IsRegular() || !reflink.Supported(filepath.Dir(m.Image.Path)) {
			return false
		}
	}
	free, err := m.gauge().Free(ctx)
	return err == nil && free >= 2*volumeserver.Reserve
}

// decideDirect returns the mounts with Direct set only for those that will be direct.
func (st state) decideDirect(ctx context.Context, mounts ...Mount) []Mount {
	mounts = slices.Clone(mounts)
	for i, m := range mounts {
		mounts[i].Direct = m.Image.IsSubvolume() || m.Direct && st.AllowsDirect && m.canBeDirect(ctx)
	}
	return mounts
}

// isBlockDevice reports whether the image is a block device, which needs no loop device to be direct.
func (i Image) isBlockDevice() bool {
	if !strings.HasPrefix(i.Path, "/dev/") { // a file's storage may hang
		return false
	}
	info, err := os.Stat(i.Path)
	return err == nil && info.Mode().Type() == os.ModeDevice
}

func errInUse(img Image) error {
	return model.Errorf(storage.ErrInUse, "%s is in use by another process: stop that process first", img.Path)
}

// checkNotMounted refuses a block device that the kernel has mounted, which no image lock shows.
func (i Image) checkNotMounted(ctx context.Context) error {
	if !i.isBlockDevice() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second) // other checks also claim the device
	defer cancel()
	if poll(ctx, func() bool { return !claimed(i.Path) }) != nil {
		return model.Errorf(storage.ErrInUse, "%s is still mounted on this node: unmount it, or stop the process "+
			"that has a file of it open", i.Path)
	}
	return nil
}

// claimed reports whether a block device is mounted, or opened exclusively.
func claimed(device string) bool {
	fd, err := unix.Open(device, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
	if err == nil {
		_ = unix.Close(fd)
	}
	return errors.Is(err, unix.EBUSY)
}

// attachImage returns the open device of a direct volume. A loop device holds the image lock: that belongs to the open
// file, so it lasts exactly as long as the kernel can write. For a block device, the volume server takes it over.
func (e *export) attachImage(ctx context.Context) (device *os.File, err error) {
	e.OnDevice = e.Image.isBlockDevice()
	flag := os.O_RDWR
	if e.OnDevice {
		flag = os.O_RDONLY
	}
	file, err := sys.OpenDisk(ctx, e.Image.Path, flag)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Key, err)
	}
	if err = storage.LockAsWriter(file); errors.Is(err, storage.ErrInUse) {
		err = errInUse(e.Image)
	} else if err == nil {
		err = e.Image.checkNotMounted(ctx)
	}
	if err == nil && e.OnDevice {
		if e.Loop, err = filepath.EvalSymlinks(e.Image.Path); err == nil {
			e.Sequence = e.loopSequence()
			return file, nil
		}
	}
	defer file.Close()
	if err == nil {
		device, err = sys.AttachDirectLoop(file)
	}
	if err != nil {
		return nil, err
	}
	e.Loop = device.Name()
	e.Sequence = e.loopSequence()
	return device, nil
}

// loopSequence returns a number that changes whenever a loop device is attached or detached, or a block device is
// replaced.
func (e export) loopSequence() string {
	text, _ := os.ReadFile(filepath.Join("/sys/block", filepath.Base(e.Loop), "diskseq"))
	return strings.TrimSpace(string(text))
}

func (s Spec) freezeLock() string { return s.path(socketDir, "freeze.lock") }

// watchSpace has the volume server protect a direct volume, whose root directory is at root, from a full storage.
func (st state) watchSpace(ctx context.Context, e export, m Mount, root string) error {
	s := st.Spec
	d := volumeserver.Direct{
		Root: root, Gauge: m.gauge(), Loop: e.Loop, Cgroup: string(st.Cgroup.Child(payloadCgroup)),
		FreezeLock: s.freezeLock(), OnDevice: e.OnDevice,
	}
	if m.Gauge == nil {
		d.Image = e.Image.Path
	}
	if err := volumeserver.Watch(ctx, s.serverSocket(), s.serverVolume(e), d); err != nil {
		return fmt.Errorf("watch the free space of %s: %w", e.Key, err)
	}
	return nil
}

// FreeSpace returns the free space below a direct volume, in bytes, as the volume server has last measured it. It never
// waits for the storage.
func (p *Process) FreeSpace(key string) int64 {
	e, _ := p.export(key) // without it, the space is unknown
	return p.state.Spec.serverVolume(e).Free()
}

func (st state) directExports() []export {
	return slices.DeleteFunc(slices.Clone(st.Exports), func(e export) bool { return !e.Direct })
}

// kill kills all processes of a container, and waits until they have exited and its direct volumes are released.
func (st state) kill(ctx context.Context) error {
	if direct := st.directExports(); len(direct) > 0 {
		_ = st.Cgroup.Kill() // killCgroup reports a failure
		if server, err := st.Server.open(); err == nil {
			_, _ = poll(ctx, server.Ended), server.Close()
		}
		for _, e := range direct {
			// Processes that wait for a frozen file system cannot exit, and the kernel never unmounts one.
			if st.Spec.serverVolume(e).Frozen() {
				_ = e.withRoot(func(root *os.File) error { return thaw(root) }) // it may be thawed already
			}
		}
	}
	if err := killCgroup(ctx, st.Cgroup); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	for _, e := range st.directExports() {
		if awaitDetached(ctx, e) != nil {
			_ = e.withRoot(e.abandonMount) // otherwise the image stays locked, and a start says so
		}
	}
	return nil
}

// abandonMount takes the image away from a file system that a process of the node still uses. That process then gets
// errors. On XFS, the loop device keeps the old file with its lock, and the image's name goes to a clone. Other volumes
// stay in use.
func (e export) abandonMount(root *os.File) error {
	const ext4Shutdown, afterFlush = 0x8004587d, 0
	if err := unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, afterFlush); err != nil {
		return err
	}
	if e.OnDevice || !reflink.Supported(filepath.Dir(e.Image.Path)) {
		return nil
	}
	return reflink.Replace(e.Image.Path)
}

// growImage extends the image of a direct volume to size bytes.
func (e export) growImage(size int64) error {
	if e.OnDevice {
		return nil
	}
	f, err := os.OpenFile(e.Image.Path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Size() >= size {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync())
}

// ChangesIn compares a clone of a direct volume's image with the last one of its track that [Process.KeepClone] got.
func (p *Process) ChangesIn(ctx context.Context, key string, c volumeserver.Clone) (volumeserver.Changes, error) {
	e, err := p.export(key)
	if err != nil {
		return volumeserver.Changes{}, err
	}
	return volumeserver.ChangesIn(ctx, p.state.Spec.serverSocket(), p.state.Spec.serverVolume(e), c)
}

// KeepClone keeps a clone of a direct volume's image until the container stops or the storage runs low on space.
func (p *Process) KeepClone(ctx context.Context, key string, c volumeserver.Clone) error {
	e, err := p.export(key)
	if err != nil {
		return err
	}
	return volumeserver.Keep(ctx, p.state.Spec.serverSocket(), p.state.Spec.serverVolume(e), c)
}
