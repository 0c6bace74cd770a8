package sys

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// BootTime returns CLOCK_BOOTTIME: the time since the machine booted, including suspension. The nodes' HA leases use
// it, because it neither jumps when the date is set nor stops while the machine is suspended.
func BootTime() time.Duration {
	if since := simulatedBoot.Load(); since != nil {
		return time.Since(*since)
	}
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		// The clock exists since Linux 2.6.39, and leases cannot work without it.
		panic(fmt.Sprintf("read CLOCK_BOOTTIME: %v", err))
	}
	return time.Duration(ts.Nano())
}

var simulatedBoot atomic.Pointer[time.Time] //nolint:gochecknoglobals // a process has one clock

// SimulateBoot makes [BootTime] count from at on the clock of package time, for the rest of the process. It is only for
// tests in simulated time, because testing/synctest does not advance the kernel's clocks.
func SimulateBoot(at time.Time) { simulatedBoot.Store(&at) }

// BootID returns the kernel's random ID for this boot.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", fmt.Errorf("read boot ID: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
