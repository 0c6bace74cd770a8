package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// LocalPath is a node's directory for a local storage. As on a node that was installed from the ISO, it is on XFS with
// reflinks, unless the host cannot mount that.
const LocalPath = "/var/lib/vz"

// localPath is the directory that a node sees as LocalPath. If there is a file system for it, that is in the file of
// the same name with imageSuffix, and is mounted there only for the lab's processes.
func localPath(dir, node string) string { return filepath.Join(nodesPath(dir), node, "local") }

const imageSuffix = ".img"

// mountLocal mounts the node's XFS in the namespace of the supervisor (the lab's main process). So it outlives the
// node's power cycles, and the kernel unmounts it and detaches its loop device when the lab's last process exits. A
// node keeps the kind of directory that it got first, so that its data is never hidden.
func (n *node) mountLocal() error {
	dir := localPath(n.supervisor.config.Dir, n.name)
	if exists(dir + imageSuffix) {
		if err := mountImage(dir+imageSuffix, dir); err != nil {
			return fmt.Errorf("mount %s of %s: %w; to discard its content, delete %s", LocalPath, n.name, err,
				dir+imageSuffix)
		}
		return nil
	}
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		return nil
	}
	fresh := dir + ".new"
	err := n.makeImage(fresh)
	if err == nil {
		err = mountImage(fresh, dir)
	}
	if err == nil {
		return os.Rename(fresh, dir+imageSuffix)
	}
	n.supervisor.log.Printf("%s: %s is a directory of the host, not XFS: %v", n.name, LocalPath, err)
	return errors.Join(remove(fresh), os.MkdirAll(dir, 0o755))
}

// makeImage creates a sparse XFS that is as large as the host's free space.
func (n *node) makeImage(image string) error {
	mkfs, err := exec.LookPath("mkfs.xfs")
	if err != nil {
		return err
	}
	host, err := sys.StatFS(filepath.Dir(image))
	if err := errors.Join(err, remove(image), os.WriteFile(image, nil, 0o600)); err != nil {
		return err
	}
	const maxBytes = 4 << 40 // ext4 limits a file to 16 TiB
	if err := os.Truncate(image, min(host.Available, maxBytes)); err != nil {
		return err
	}
	// The log is the smallest that mkfs accepts. Linux before 5.19 cannot mount a file system with nrext64.
	_, err = n.supervisor.reaper.Output(mkfs, []string{
		"mkfs.xfs", "-q", "-m", "reflink=1,rmapbt=0", "-i", "nrext64=0", "-l", "size=64m", image,
	}, "")
	return err
}

func mountImage(image, dir string) error {
	f, err := os.OpenFile(image, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	// A loop device keeps this lock. That of a lab which was just stopped may still be writing.
	wait.Retry(context.Background(), killTimeout, 10*time.Millisecond, func() (again bool) {
		err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		return errors.Is(err, unix.EWOULDBLOCK)
	})
	if err != nil {
		return fmt.Errorf("lock %s: %w", image, err)
	}
	loop, err := sys.AttachDirectLoop(f)
	if err != nil {
		return err
	}
	defer loop.Close()
	// discard returns freed space to the host, and nouuid allows a copy of a lab to run beside the original.
	return sys.Mount{Source: loop.Name(), Target: dir, Type: "xfs", Data: "discard,nouuid"}.Do()
}
