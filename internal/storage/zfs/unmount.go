package zfs

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// zfs-fuse releases a dataset after `zfs unmount` has returned, and then closes the dataset's descriptor of /dev/fuse
// twice. If the daemon is preempted in between and a command connects, the connection gets the same number and the
// second close drops it: the command dies of SIGPIPE or reports a nonsensical error, with unknown effect. So no command
// starts from the beginning of an unmount until the daemon has finished it.

// Keys of the locks that a node's drivers share. A caller that needs both takes mountLock first.
const (
	mountLock   = "mount"
	unmountLock = "zfs-fuse unmount"
)

// command runs `zfs args…` as soon as no unmount is in progress.
func (d *Driver) command(ctx context.Context, in io.Reader, out io.Writer, args ...string) error {
	done, err := d.cfg.Locks.Acquire(ctx, unmountLock)
	if err != nil {
		return err
	}
	done()
	return d.run(ctx, in, out, append([]string{"zfs"}, args...)...)
}

// unmount unmounts a dataset of zfs-fuse and waits until the daemon has released it. It is idempotent.
func (d *Driver) unmount(ctx context.Context, x dataset) error {
	// a mount opens /dev/fuse, which could also get the descriptor's number
	for _, key := range []string{mountLock, unmountLock} {
		done, err := d.cfg.Locks.Acquire(ctx, key)
		if err != nil {
			return d.storageError(err)
		}
		defer done()
	}
	channels := fuseChannels()
	err := d.storageError(d.run(ctx, nil, io.Discard, "zfs", "unmount", x.name))
	if err != nil {
		if strings.Contains(err.Error(), "not currently mounted") {
			return nil
		}
		return err
	}
	awaitRelease(channels, filepath.Dir(x.mountpoint))
	return nil
}

// awaitRelease waits until the daemon is past both closes, but at most busyTimeout for each, because all commands of
// the node wait meanwhile. channels are those that it had before the unmount, and parent is a directory that it still
// serves.
func awaitRelease(channels []string, parent string) {
	// The first close is visible in /proc, unless the daemon is in another PID namespace or the mount was a dead one.
	end := time.Now().Add(busyTimeout)
	for len(channels) > 0 && !slices.ContainsFunc(channels, notFuse) && time.Now().Before(end) {
		time.Sleep(busyTimeout / 1000)
	}
	// The daemon serves no file system request between the two closes, so any reply shows that the second is over.
	// The call cannot be interrupted: if the daemon hangs, the goroutine ends when it resumes or exits.
	replied := make(chan struct{})
	go func() {
		_ = syscall.Statfs(parent, &syscall.Statfs_t{})
		close(replied)
	}()
	select {
	case <-replied:
	case <-time.After(busyTimeout):
	}
}

// fuseChannels lists the links in /proc to the descriptors of /dev/fuse that zfs-fuse holds, one per mounted dataset.
func fuseChannels() (links []string) {
	names, _ := filepath.Glob("/proc/[0-9]*/comm") // the patterns are valid
	for _, name := range names {
		if comm, _ := os.ReadFile(name); string(comm) == "zfs-fuse\n" {
			all, _ := filepath.Glob(filepath.Join(filepath.Dir(name), "fd", "*"))
			links = append(links, slices.DeleteFunc(all, notFuse)...)
		}
	}
	return links
}

func notFuse(link string) bool {
	target, _ := os.Readlink(link)
	return target != "/dev/fuse"
}
