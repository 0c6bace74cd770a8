// Package memory is the policy for a node's memory while guests run: the cgroup limits of a guest's process, the
// balloon targets under memory pressure, and the KSM scan rate.
//
// It is pure. Package place decides which guests may run on a node at all.
//
// Invariant: a guest never loses guaranteed memory. A limit leaves headroom for QEMU, and ballooning respects the
// minimum. Start reading with [LimitsOf], [Balloons] and [KSM.Next].
package memory

import "time"

// Limits holds the cgroup memory limits of a guest's process, in MiB.
type Limits struct {
	// High is the level above which the kernel reclaims memory and throttles the process.
	High int64
	// Max is the level above which the kernel kills the process.
	Max int64
}

// Headroom above the guest's memory. QEMU needs about 100 MiB for itself, 1/64 of the guest's memory for tables,
// buffers for each migration channel and, without KVM, up to 1 GiB of translated code. The headroom is several times
// that, because the limit is for a runaway or compromised process and must never affect a healthy one.
const (
	headroomMiB     = 1024
	headroomDivisor = 32 // divisor of the guest's memory
	translatedMiB   = 1024
	highToMaxMiB    = 1024
)

// LimitsOf returns the limits for a guest with guestMiB of memory. tcg means that it runs without KVM.
func LimitsOf(guestMiB int64, tcg bool) Limits {
	high := guestMiB + guestMiB/headroomDivisor + headroomMiB
	if tcg {
		high += translatedMiB
	}
	return Limits{high, high + highToMaxMiB}
}

// KSM holds the settings of kernel samepage merging. The zero value turns scanning off; merged pages stay merged.
type KSM struct {
	// KSM scans Pages pages and then sleeps for Sleep.
	Pages int
	Sleep time.Duration
}

// Reading is a measurement of a node's memory.
type Reading struct {
	TotalMiB     int64
	AvailableMiB int64
	GuestsMiB    int64 // memory of guests, which KSM has to scan
}

const (
	// KSM starts when less than startPercent of the node's memory is available, and stops at stopPercent. With plenty
	// of memory, it would only cost CPU time and copy-on-write faults.
	startPercent = 20
	stopPercent  = 30
	// scanSleep is short enough to keep each scan batch small, and long enough that the wakeups cost nothing.
	scanSleep = 20 * time.Millisecond
	// pagesPerMiB is for pages of 4 KiB, the only ones that are merged.
	pagesPerMiB = 256
	minPages    = 64
	maxPages    = 4096 // 800 MiB/s, about what one CPU can compare
)

// scanDuration returns the target duration of a full scan, given the percentage of available memory.
func scanDuration(available int64) time.Duration {
	switch {
	case available < 5:
		return time.Minute
	case available < 10:
		return 2 * time.Minute
	case available < 15:
		return 5 * time.Minute
	}
	return 10 * time.Minute
}

// Next returns the KSM settings that follow m. They change rarely: the scan rate moves in powers of two, and KSM is
// neither started nor stopped between the two thresholds.
func (m KSM) Next(r Reading) KSM {
	if r.TotalMiB <= 0 || r.GuestsMiB <= 0 {
		return KSM{}
	}
	available := 100 * r.AvailableMiB / r.TotalMiB
	if available >= stopPercent || m.Pages == 0 && available >= startPercent {
		return KSM{}
	}
	want := r.GuestsMiB * pagesPerMiB * int64(scanSleep) / int64(scanDuration(available))
	next := KSM{Pages: minPages, Sleep: scanSleep}
	for int64(next.Pages) < want && next.Pages < maxPages {
		next.Pages *= 2
	}
	return next
}
