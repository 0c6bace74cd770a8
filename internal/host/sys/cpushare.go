package sys

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Periods and weights of the controller cpu.
const (
	cpuPeriodUsec    = 100_000
	defaultCPUWeight = 100
	maxCPUWeight     = 10_000
)

// ShareCPU holds the cgroup to the time of so many processors, 0 for no limit, and gives it a weight where cgroups compete, 0 for that of all
// others. Without the controller cpu it gives fs.ErrNotExist.
func (c Cgroup) ShareCPU(processors float64, weight int64) error {
	limit := "max"
	if processors > 0 {
		limit = strconv.FormatInt(int64(processors*cpuPeriodUsec), 10)
	}
	if weight <= 0 {
		weight = defaultCPUWeight
	}
	return errors.Join(
		c.write("cpu.max", fmt.Sprintf("%s %d", limit, cpuPeriodUsec)),
		c.Weigh(int(min(weight, maxCPUWeight))),
	)
}

// PinProcess has all threads of a process run on these processors alone, and those that they make later.
func PinProcess(pid int, processors []int) error {
	var set unix.CPUSet
	for _, n := range processors {
		set.Set(n)
	}
	tasks, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return fmt.Errorf("pin process %d: %w", pid, err)
	}
	for _, t := range tasks {
		tid, err := strconv.Atoi(t.Name())
		if err != nil {
			continue
		}
		if err := unix.SchedSetaffinity(tid, &set); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("pin process %d: %w", pid, err)
		}
	}
	return nil
}
