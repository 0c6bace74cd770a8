package zfs

import (
	"context"
	"runtime"
	"strings"
	"time"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// zfs-fuse polls the channels of all datasets, and then makes a blocking read on one of them while it holds its only
// lock. If the kernel withdraws the request in between, as it does with the interrupt of a call that has been answered
// meanwhile, the daemon serves no dataset until the next request on that channel. Every QEMU program can cause such an
// interrupt shortly after its start.

// stallCheckInterval is the interval of the checks, and the time after which an unanswered one counts as a stall.
const stallCheckInterval = time.Second

// ResolveStalls keeps zfs-fuse responsive until ctx is done. It sends a request to one dataset of each pool, and to
// all datasets if one of those is not answered.
func ResolveStalls(ctx context.Context) {
	if runtime.GOARCH != "amd64" {
		return // see requestStatistics
	}
	pending, answered := map[uint64]bool{}, make(chan uint64)
	tick := time.NewTicker(stallCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case device := <-answered:
			delete(pending, device)
			continue
		case <-tick.C:
		}
		devices := fuseDevices(len(pending) > 0)
		if len(devices) == 0 {
			tick.Reset(5 * stallCheckInterval) // most nodes have no zfs-fuse
			continue
		}
		tick.Reset(stallCheckInterval)
		for _, device := range devices {
			if pending[device] {
				continue
			}
			pending[device] = true
			go func() { // not waited for: it ends when the daemon resumes or exits
				requestStatistics(device)
				select {
				case answered <- device:
				case <-ctx.Done():
				}
			}()
		}
	}
}

// fuseDevices returns the device numbers of all mounted zfs-fuse datasets, or of the first of each pool.
func fuseDevices(all bool) (devices []uint64) {
	mounts, _ := mountinfo.GetMounts(mountinfo.FSTypeFilter("fuse.zfs")) // the next check tries again
	seen := map[string]bool{}
	for _, m := range mounts {
		if pool, _, _ := strings.Cut(m.Source, "/"); all || !seen[pool] {
			seen[pool] = true
			devices = append(devices, unix.Mkdev(uint32(m.Major), uint32(m.Minor))) //nolint:gosec // from the kernel
		}
	}
	return devices
}

// requestStatistics calls ustat(2), which newer architectures lack. Unlike statfs(2), it needs no path lookup, which
// would wait for the parent dataset, and it does not make the mount busy.
func requestStatistics(device uint64) {
	const ustat = 136
	_, _, _ = unix.Syscall(ustat, uintptr(device), 0, 0) // only the request matters, so there is no buffer
}
