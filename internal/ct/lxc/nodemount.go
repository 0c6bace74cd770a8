package lxc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// NodeMount is a container's file tree on a directory of the node.
type NodeMount struct {
	// Mounts start with the root file system.
	Mounts []Mount
	IDMap  IDMap
	// Target is the directory. It and its parent are created, and removed afterwards, so that a program that still
	// uses the path fails instead of writing to the node's disk.
	Target string
}

// forcedUnmountTimeout is how long cached data may take to reach the storage after a mount was canceled.
const forcedUnmountTimeout = 2 * time.Minute

// Mount mounts the tree and calls f. The owners in it are the node's IDs for the container, as in Proxmox VE.
//
// f must return when its context ends: with ctx, when a running container stops, or when a daemon dies. unmount fails
// with model.ErrBusy, and changes nothing, while a process uses a stopped container's tree. When f returns, the tree is
// removed in any case. If the result is nil, all writes to the volumes have reached the storage.
func (v Maintenance) Mount(ctx context.Context, n NodeMount, f func(_ context.Context, unmount func() error)) error {
	n.Mounts = slices.Clone(n.Mounts)
	for i, m := range n.Mounts {
		n.Mounts[i].KeepAttrs = false // only a start changes them
		if err := m.validate(n.Mounts[:i]); err != nil {
			return err
		}
	}
	t := &mountTree{spec: Spec{IDMap: n.IDMap, Mounts: n.Mounts}, sources: map[string]*os.File{}}
	defer t.close()
	if len(n.IDMap) > 0 {
		var err error
		if t.userns, err = userNamespace(ctx, n.IDMap.withNodeRoot()); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Join(v.Dir, "exports"), 0o700); err != nil {
		return err
	}
	session, end := context.WithCancelCause(ctx)
	defer end(nil)
	serving, kill := context.WithCancelCause(context.WithoutCancel(ctx))
	defer kill(nil)
	go func() {
		if p := v.Running; p != nil && poll(session, p.monitor.Ended) == nil {
			end(errors.New("the container has stopped"))
		}
		<-session.Done()
		select {
		case <-serving.Done():
		case <-time.After(forcedUnmountTimeout):
			kill(errors.New("timed out writing to the storage; recent writes may have been lost"))
		}
	}()
	var endCause error
	roots := map[string]*os.File{}
	volumes := slices.DeleteFunc(slices.Clone(n.Mounts), Mount.Bind)
	err := v.withAll(serving, volumes, t, roots, func() { end(errDaemonExited) }, func() error {
		if err := n.attach(t, v.Dir); err != nil {
			return err
		}
		f(session, func() error {
			if v.Running != nil { // files that stay open are still served by the container's storage daemon
				return nil
			}
			return n.unmount()
		})
		endCause = context.Cause(session)
		_, err := Detach(n.Target)
		if v.Running != nil { // a stopped container's volumes are written out when they are closed
			err = errors.Join(err, v.Running.syncVolumes(serving, volumes, roots))
		}
		return err
	})
	return explainLoss(err, endCause)
}

// withAll adds the volumes to the sources of t and their root directories to roots, and calls f.
func (v Maintenance) withAll(
	ctx context.Context, volumes []Mount, t *mountTree, roots map[string]*os.File, exited func(), f func() error,
) error {
	if len(volumes) == 0 {
		return f()
	}
	return v.withVolume(ctx, volumes[0], exited, func(mount, root *os.File) error {
		t.sources[volumes[0].Key], roots[volumes[0].Key] = mount, root
		return v.withAll(ctx, volumes[1:], t, roots, exited, f)
	})
}

// syncVolumes writes out the writable volumes. It fails instead of waiting if their storage has failed.
func (p *Process) syncVolumes(ctx context.Context, volumes []Mount, roots map[string]*os.File) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, forcedUnmountTimeout, errors.New("the storage is not responding"))
	defer cancel()
	for _, m := range volumes {
		if m.ReadOnly {
			continue
		}
		if failed := p.syncVolume(ctx, m.Key, roots[m.Key]); failed != nil {
			err = errors.Join(err, fmt.Errorf("%s is unmounted, but recent writes may not have reached the storage; "+
				"see `sauh doctor`, and check the files: %w", m.Key, failed))
		}
	}
	return err
}

func (p *Process) syncVolume(ctx context.Context, key string, root *os.File) error {
	// The call can outlast root. Unlike a new descriptor, a duplicate reports the errors since root was opened.
	fd, err := unix.FcntlInt(root.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return err
	}
	synced := make(chan error, 1)
	go func() { // a blocked call returns when the storage daemon exits
		err := unix.Syncfs(fd)
		synced <- errors.Join(err, unix.Close(fd))
	}()
	var fault error
	err = poll(ctx, func() bool {
		done := len(synced) > 0
		fault = p.checkWritable(key)
		return done || fault != nil
	})
	if err = cmp.Or(err, fault); err != nil {
		return err
	}
	return <-synced
}

// checkWritable returns an error if writes to a volume currently do not reach its storage.
func (p *Process) checkWritable(key string) error {
	if p.Frozen() {
		return p.checkNotPaused()
	}
	for _, f := range p.Faults() {
		if f.Mount.Key == key && f.Held != nil {
			return fmt.Errorf("the writes are waiting for the storage: %s", f.Held.Reason)
		} else if f.Mount.Key == key {
			return errors.New("the file system has become read-only after an error")
		}
	}
	return nil
}

// nodeRootOnDisk is the on-disk owner of the files that the node's root creates in an unprivileged container. The
// container cannot assign that owner, so none of its own files appears to belong to the node's root.
const nodeRootOnDisk = math.MaxInt32

// withNodeRoot adds the node's root to the map, since it could otherwise create no file in an idmapped mount. As in
// Proxmox VE, the container sees such files as owned by the user nobody, and cannot change their owner.
func (m IDMap) withNodeRoot() IDMap {
	out := slices.Clone(m)
	for _, group := range []bool{false, true} {
		if _, taken := m.toHost(group, nodeRootOnDisk); !taken && !m.covers(group, 0) {
			out = append(out, IDRange{group, nodeRootOnDisk, 0, 1})
		}
	}
	return out
}

func (n NodeMount) attach(t *mountTree, dir string) error {
	if entries, _ := os.ReadDir(n.Target); len(entries) > 0 {
		return model.Errorf(model.ErrExists, "%s is not empty; unmount it or move its files away", n.Target)
	}
	root, err := t.detach(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	attr := unix.MountAttr{Attr_clr: unix.MOUNT_ATTR_NOEXEC} // for chroot
	if err := unix.MountSetattr(int(root.Fd()), "", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE, &attr); err != nil {
		return fmt.Errorf("set the mount's options: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(filepath.Dir(n.Target)), 0o755); err != nil {
		return err
	}
	if err := os.MkdirAll(n.Target, 0o700); err != nil {
		return err
	}
	return attachAt(root, n.Target)
}

func attachAt(mount *os.File, path string) error {
	dir, err := os.OpenFile(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer dir.Close()
	return sys.AttachMount(mount, dir)
}

// unmount removes all mounts or none: without one of them, writes would go to the volume below it.
func (n NodeMount) unmount() error {
	mounts := slices.SortedFunc(slices.Values(n.Mounts), func(a, b Mount) int { return cmp.Compare(b.Path, a.Path) })
	var removed []*os.File
	defer func() { sys.CloseAll(removed) }()
	for _, m := range mounts {
		path := filepath.Join(n.Target, m.Path)
		fd, err := unix.OpenTree(unix.AT_FDCWD, path,
			unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_SYMLINK_NOFOLLOW)
		if err == nil {
			if err = unix.Unmount(path, unix.UMOUNT_NOFOLLOW); err == nil {
				removed = append(removed, os.NewFile(uintptr(fd), path))
				continue
			}
			_ = unix.Close(fd)
		}
		if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) { // it was unmounted by hand
			continue
		}
		if errors.Is(err, unix.EBUSY) {
			err = model.Errorf(model.ErrBusy, "%s is in use; close its files, leave its directories and remove the "+
				"mounts in it first", path)
		}
		for _, mount := range slices.Backward(removed) {
			err = errors.Join(err, attachAt(mount, mount.Name()))
		}
		return err
	}
	return nil
}

// Detach removes the tree of a [NodeMount] from its target even if it is in use, and reports whether it was there.
func Detach(target string) (mounted bool, err error) {
	parent, err := filepath.EvalSymlinks(filepath.Dir(target))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	target = filepath.Join(parent, filepath.Base(target))
	there, err := sys.MountedOn(target)
	if err != nil {
		return false, err
	}
	if mounted = slices.Contains([]string{"ext4", "zfs", "fuse.zfs"}, there.Type); mounted {
		if err := unix.Unmount(target, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return true, fmt.Errorf("unmount %s: %w", target, err)
		}
	}
	// This also removes the copies of the mount in other namespaces. It fails for directories that others use.
	if unix.Rmdir(target) == nil {
		_ = unix.Rmdir(parent)
	}
	return mounted, nil
}
