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

// SetSessionNice sets the CPU priority of a process's whole session relative to other sessions, from -20 (87 times the
// default share) to 19. It applies only if the kernel groups processes by session (sched_autogroup) and the process is
// not in a cgroup with the cpu controller, whose weight takes precedence. A kernel without autogroups is not an error.
// It returns fs.ErrNotExist if the process is gone.
func SetSessionNice(pid, nice int) error {
	if _, err := os.Stat("/proc/self/autogroup"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(strconv.Itoa(nice)), 0); err != nil {
		return fmt.Errorf("set session CPU priority of process %d: %w", pid, err)
	}
	return nil
}

// Weight returns the cgroup's CPU weight, from 1 to 10000 and 100 by default. It returns fs.ErrNotExist without the cpu
// controller.
func (c Cgroup) Weight() (int, error) {
	b, err := os.ReadFile(filepath.Join(string(c), "cpu.weight"))
	if err != nil {
		return 0, fmt.Errorf("read CPU weight of cgroup %s: %w", c, err)
	}
	return strconv.Atoi(strings.TrimSpace(string(b)))
}
