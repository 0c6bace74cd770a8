//go:build linux

package sys

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// usualSlack is the timer slack that Linux gives a process.
const usualSlack = 50 * time.Microsecond

// SetTimerSlack lets the kernel wake every thread of this process up to slack later than it asked for, so that several wake together.
// Threads made later inherit it, and so do programs that this process starts, but for those of [Confinement]. Threads of
// a real-time class are woken on time all the same.
func SetTimerSlack(slack time.Duration) error {
	err := eachThread(func(tid int) error {
		// Below /proc/self/task the file is missing.
		return os.WriteFile(fmt.Sprintf("/proc/%d/timerslack_ns", tid), strconv.AppendInt(nil, slack.Nanoseconds(), 10), 0)
	})
	if err != nil {
		return fmt.Errorf("set the timer slack: %w", err)
	}
	return nil
}

// punctual gives the calling thread, and so its children, the usual timer slack.
func punctual() error {
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(usualSlack.Nanoseconds()), 0, 0, 0); err != nil {
		return fmt.Errorf("set the timer slack: %w", err)
	}
	return nil
}
