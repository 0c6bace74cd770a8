//go:build linux

package sys

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// defaultSlack is Linux's default timer slack.
const defaultSlack = 50 * time.Microsecond

// SetTimerSlack lets the kernel delay the wakeups of all threads of this process by up to slack, so that it can batch
// them. New threads and child processes inherit it, except those of [Confinement]. Real-time threads are not affected.
func SetTimerSlack(slack time.Duration) error {
	err := eachThread(func(tid int) error {
		// Below /proc/self/task the file is missing.
		return os.WriteFile(fmt.Sprintf("/proc/%d/timerslack_ns", tid), strconv.AppendInt(nil, slack.Nanoseconds(), 10),
			0)
	})
	if err != nil {
		return fmt.Errorf("set the timer slack: %w", err)
	}
	return nil
}

// resetTimerSlack gives the calling thread, and thus its children, the default timer slack.
func resetTimerSlack() error {
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(defaultSlack.Nanoseconds()), 0, 0, 0); err != nil {
		return fmt.Errorf("set the timer slack: %w", err)
	}
	return nil
}
