package qemu

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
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

// fenceable reports whether fencing stops the writes of an AIO mode on a storage with the features f.
func fenceable(mode string, f storage.Features) bool {
	switch mode {
	case aioNative: // a process can freeze with such writes in flight, so only the node's reset would stop them
		return !f.Shared || f.LateWrites
	case aioIOUring: // a process can even exit with such writes in flight
		return !f.Shared
	}
	return true
}

// Unfenceable returns which disk is open with an AIO mode whose writes fencing cannot stop, or "" if none is. That
// happens if its storage has become shared since, or if an earlier release opened it. features takes a volume ID.
func (p *Process) Unfenceable(features func(volid string) storage.Features) string {
	disks := p.Spec().Disks
	if m := p.Moving(); m != nil {
		disks = append(slices.Clone(disks), m.To)
	}
	for _, d := range disks {
		if d.hasFixedAIO() && !d.ReadOnly && !fenceable(d.aio(), features(d.Volume)) {
			return fmt.Sprintf("%s is open with aio=%s on shared storage", d.ID, d.aio())
		}
	}
	return ""
}

// withAIO returns d with an AIO mode that suits its image, which is on a storage with the features f. It replaces even
// a configured mode if a write could then outlast the guest's fencing.
func (d Disk) withAIO(f storage.Features, ioUring bool) Disk {
	allowed := map[string]bool{
		aioNative:  fenceable(aioNative, f),
		aioIOUring: fenceable(aioIOUring, f) && ioUring,
	}
	if !allowed[d.AIO] {
		d.AIO = ""
	}
	if d.DefaultAIO == "" {
		return d
	}
	d.DefaultAIO = aioNative
	if d.RegularFile() || strings.HasPrefix(d.Path, "/dev/zvol/") || isThinVolume("/sys/block", d.Path) {
		d.DefaultAIO = aioIOUring
	}
	if !allowed[d.DefaultAIO] || !d.Direct || d.CDROM || isRemote(d.Path) {
		d.DefaultAIO = aioThreads
	}
	return d
}

// isThinVolume reports whether a device is a volume in an LVM thin pool.
func isThinVolume(sysBlock, path string) bool {
	device, err := filepath.EvalSymlinks(path)
	if err != nil {
		return false
	}
	below, _ := filepath.Glob(filepath.Join(sysBlock, filepath.Base(device), "slaves/*/dm/uuid"))
	return len(below) == 1 && strings.HasSuffix(strings.TrimSpace(readFileOrEmpty(below[0])), "-tpool")
}

// hasFixedAIO reports whether d has an AIO mode that cannot change while its image is open.
func (d Disk) hasFixedAIO() bool { return !d.CDROM && !isRemote(d.Path) }

// withAIOOf returns d with the AIO mode with which its image is open already, whatever a start would choose now.
func (d Disk) withAIOOf(open Disk) Disk {
	if d.DefaultAIO == "" && (d.aio() == open.aio() || !d.hasFixedAIO()) {
		return d
	}
	d.AIO, d.DefaultAIO = open.AIO, open.DefaultAIO
	if d.Direct && open.aio() == aioThreads {
		d.AIO = "" // aio=native was not in effect, because of the page cache
	}
	return d
}

// RestartReason returns why the AIO mode of the open disk d prevents a change of its configuration from old to next, or
// "" if it does not. Ask it besides [Spec.ChangeMethod], because [Spec.WithDisk] keeps the mode.
func (d Disk) RestartReason(old, next pveconf.Disk) string {
	switch mode := d.withWorkarounds().aio(); {
	case !d.hasFixedAIO() || next.Volume != d.Volume:
	case next.AIO != old.AIO && next.AIO != mode:
		return "the disk is open with aio=" + mode + ", which can change only at start"
	case mode == aioNative && !wantsDirect(next):
		return "the disk is open with aio=native, which cannot use the page cache"
	}
	return ""
}

// wantsDirect reports whether a disk's cache mode bypasses the page cache.
func wantsDirect(c pveconf.Disk) bool {
	return c.Cache == "" || c.Cache == "none" || c.Cache == "directsync"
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
