package sys

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
)

// DiskCgroup is the child of a container's cgroup that holds only the processes that serve its volumes:
// qemu-storage-daemon and Sauh's volume server.
const DiskCgroup = "disk"

// Child returns the cgroup with the given name below c. It need not exist.
func (c Cgroup) Child(name string) Cgroup { return Cgroup(filepath.Join(string(c), name)) }

// HasDiskCgroup reports whether c is the cgroup of a container with a qemu-storage-daemon.
func (c Cgroup) HasDiskCgroup() bool {
	_, err := os.Stat(string(c.Child(DiskCgroup)))
	return err == nil
}

// GuestFrozen reports whether the guest in c runs no user code and cannot write to its disks.
//
// For a VM, that is [Cgroup.Frozen]. A container's threads can wait in the kernel for its frozen qemu-storage-daemon,
// and then never count as frozen. So for a container, the freeze must be requested for c and confirmed for
// [DiskCgroup].
func (c Cgroup) GuestFrozen() (bool, error) {
	frozen, err := c.Child(DiskCgroup).Frozen()
	if errors.Is(err, fs.ErrNotExist) {
		return c.Frozen()
	}
	if !frozen || err != nil {
		return false, err
	}
	return c.freezeRequested()
}

// LimitDescendants sets how many cgroups may exist below c.
func (c Cgroup) LimitDescendants(n int) error {
	return c.write("cgroup.max.descendants", strconv.Itoa(n))
}
