package sys

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// The period and weights of the cpu controller.
const (
	cpuPeriodUsec    = 100_000
	defaultCPUWeight = 100
	maxCPUWeight     = 10_000
)

// ShareCPU limits the cgroup to the given number of CPUs (0 for no limit) and sets its weight (0 for the default). It
// returns fs.ErrNotExist without the cpu controller.
func (c Cgroup) ShareCPU(cpus float64, weight int64) error {
	limit := "max"
	if cpus > 0 {
		limit = strconv.FormatInt(int64(cpus*cpuPeriodUsec), 10)
	}
	if weight <= 0 {
		weight = defaultCPUWeight
	}
	return errors.Join(
		c.write("cpu.max", fmt.Sprintf("%s %d", limit, cpuPeriodUsec)),
		c.SetCPUWeight(int(min(weight, maxCPUWeight))),
	)
}

// PinProcess restricts all threads of a process, including future ones, to the given CPUs.
func PinProcess(pid int, cpus []int) error {
	var set unix.CPUSet
	for _, n := range cpus {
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
