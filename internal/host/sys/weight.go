package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// SetSessionNice says how the session of a process, all its threads together, compares with other sessions that want
// the processors too: from -20 (87 times the usual share) to 19. It holds where the kernel groups processes by sessions
// (sched_autogroup) and the process is in no cgroup with the cpu controller, whose weight is what counts there. A kernel that does not
// group them is no error; a process that is gone gives fs.ErrNotExist.
func SetSessionNice(pid, nice int) error {
	if _, err := os.Stat("/proc/self/autogroup"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(nice)), 0); err != nil {
		return fmt.Errorf("set session CPU priority of process %d: %w", pid, err)
	}
	return nil
}

// Weight is the cgroup's share of the processors beside its siblings, from 1 to 10000, usually 100. Without the cpu
// controller it gives fs.ErrNotExist.
func (c Cgroup) Weight() (int, error) {
	b, err := os.ReadFile(filepath.Join(string(c), "cpu.weight"))
	if err != nil {
		return 0, fmt.Errorf("read CPU weight of cgroup %s: %w", c, err)
	}
	return strconv.Atoi(strings.TrimSpace(string(b)))
}

// SetWeight sets what Weight reads.
func (c Cgroup) SetWeight(weight int) error { return c.write("cpu.weight", strconv.Itoa(weight)) }
