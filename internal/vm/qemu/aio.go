package qemu

import (
	"cmp"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// The AIO modes, by which QEMU passes a disk's requests to the kernel. DESIGN.md explains the choice.
const (
	aioThreads = "threads"
	aioNative  = "native"
	aioIOUring = "io_uring"
)

// aio returns the AIO mode in effect. Linux native AIO requires O_DIRECT.
func (d Disk) aio() string {
	mode := cmp.Or(d.AIO, d.DefaultAIO, aioThreads)
	if mode == aioNative && !d.Direct {
		return aioThreads
	}
	return mode
}

// withAIO returns d with an AIO mode that suits its image, which is on a storage with the features f. It replaces even
// a configured mode if a write could then outlast the guest's fencing.
func (d Disk) withAIO(f storage.Features, ioUring bool) Disk {
	allowed := map[string]bool{
		// A process can freeze with such writes in flight, so only the node's reset would stop them.
		aioNative: !f.Shared || f.LateWrites,
		// A process can even exit with such writes in flight.
		aioIOUring: !f.Shared && ioUring,
	}
	if !allowed[d.AIO] {
		d.AIO = ""
	}
	if d.DefaultAIO == "" {
		return d
	}
	d.DefaultAIO = aioNative
	if d.RegularFile() { // native AIO would block QEMU's main loop whenever the file system allocates
		d.DefaultAIO = aioIOUring
	}
	if !allowed[d.DefaultAIO] || !d.Direct || d.CDROM || isRemote(d.Path) {
		d.DefaultAIO = aioThreads
	}
	return d
}

// confined returns d with a default AIO mode that the running process of s may use.
func (s Spec) confined(d Disk) Disk {
	if d.DefaultAIO == aioIOUring && !s.IOUring {
		d.DefaultAIO = aioThreads
	}
	return d
}

// IOUringAllowed reports whether a guest's process can use io_uring. It inherits the agent's seccomp filters, but not
// the privileges that exempt the agent from kernel.io_uring_disabled=1.
func IOUringAllowed() bool {
	disabled := strings.TrimSpace(readFileOrEmpty("/proc/sys/kernel/io_uring_disabled"))
	return (disabled == "" || disabled == "0") && sys.IOUringWorks()
}
