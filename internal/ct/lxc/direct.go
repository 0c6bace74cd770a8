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

// A direct volume has its loop device on the image file, so its I/O passes through neither the storage daemon nor the
// volume server. Reflinks replace the daemon's point-in-time views and dirty bitmaps.

// canBeDirect reports whether a volume for which [Mount.Direct] was requested qualifies. On a storage that is almost
// full it does not, because it would be frozen at once, and its user could not even delete files.
func (m Mount) canBeDirect() bool {
	if m.ReadOnly || m.Image.Format != storage.Raw {
		return false
	}
	info, err := os.Lstat(m.Image.Path)
	if err != nil || !info.Mode().IsRegular() || !reflink.Supported(filepath.Dir(m.Image.Path)) {
		return false
	}
	fs, err := sys.StatFS(m.Image.Path)
	return err == nil && fs.Available >= 2*volumeserver.Reserve
}

// decideDirect returns the mounts with Direct set only for those that will be direct.
func (st state) decideDirect(mounts ...Mount) []Mount {
	mounts = slices.Clone(mounts)
	for i, m := range mounts {
		mounts[i].Direct = m.Direct && st.AllowsDirect && m.canBeDirect()
	}
	return mounts
}

// attachImage creates the loop device of a direct volume. The device holds the image lock: that belongs to the open
// file, so it lasts exactly as long as the kernel can write.
func (e *export) attachImage() (*os.File, error) {
	file, err := os.OpenFile(e.Image.Path, os.O_RDWR, 0)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", e.Key, err)
	}
	defer file.Close()
	if err := lockAsWriter(file); errors.Is(err, storage.ErrInUse) {
		return nil, model.Errorf(err, "%s is in use by another process: stop that process first", e.Image.Path)
	} else if err != nil {
		return nil, err
	}
	loop, err := sys.AttachDirectLoop(file)
	if err != nil {
		return nil, err
	}
	e.Loop = loop.Name()
	e.Sequence = e.loopSequence()
	return loop, nil
}

// lockAsWriter takes the locks of a QEMU that writes an image and lets others only read it (block/file-posix.c), so
// that QEMU's tools refuse the image in their usual words.
func lockAsWriter(image *os.File) error {
	err := storage.LockImage(image) // it covers all of these bytes
	const reads, writes, deniesWrites = 100, 101, 201
	for _, lock := range []unix.Flock_t{
		{Type: unix.F_RDLCK, Start: reads, Len: 2},
		{Type: unix.F_RDLCK, Start: deniesWrites, Len: 1},
		{Type: unix.F_UNLCK, Len: reads},
		{Type: unix.F_UNLCK, Start: writes + 1, Len: deniesWrites - writes - 1},
		{Type: unix.F_UNLCK, Start: deniesWrites + 1},
	} {
		if err == nil {
			err = unix.FcntlFlock(image.Fd(), unix.F_OFD_SETLK, &lock)
		}
	}
	return err
}

// loopSequence returns a number that changes whenever the loop device is attached or detached.
func (e export) loopSequence() string {
	text, _ := os.ReadFile(filepath.Join("/sys/block", filepath.Base(e.Loop), "diskseq"))
	return strings.TrimSpace(string(text))
}

func (s Spec) freezeLock() string { return s.path(socketDir, "freeze.lock") }

// watchSpace has the volume server protect a direct volume, whose root directory is at root, from a full storage.
func (st state) watchSpace(ctx context.Context, e export, root string) error {
	s := st.Spec
	err := volumeserver.Watch(ctx, s.serverSocket(), s.serverVolume(e), volumeserver.Direct{
		Root: root, Image: e.Image.Path, Loop: e.Loop, Cgroup: string(st.Cgroup.Child(payloadCgroup)),
		FreezeLock: s.freezeLock(),
	})
	if err != nil {
		return fmt.Errorf("watch the free space of %s: %w", e.Key, err)
	}
	return nil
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
// errors. The loop device keeps the old file with its lock, and the image's name goes to a clone.
func (e export) abandonMount(root *os.File) error {
	const ext4Shutdown, afterFlush = 0x8004587d, 0
	if err := unix.IoctlSetPointerInt(int(root.Fd()), ext4Shutdown, afterFlush); err != nil {
		return err
	}
	return reflink.Replace(e.Image.Path)
}

// growImage extends the image of a direct volume to size bytes.
func (e export) growImage(size int64) error {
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
