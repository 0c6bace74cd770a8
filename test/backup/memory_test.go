package backupbench

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

func children(pid string) (pids []string) {
	files, _ := filepath.Glob("/proc/" + pid + "/task/*/children")
	for _, file := range files {
		list, _ := os.ReadFile(file) // the thread may have exited
		pids = append(pids, strings.Fields(string(list))...)
	}
	return pids
}

func commandLine(pid string) string {
	line, _ := os.ReadFile("/proc/" + pid + "/cmdline") // the process may have exited
	return string(line)
}

// watchMemory follows the processes that this one starts from now on, and their descendants. stop returns the sum of
// their peak resident sizes in MiB, which is an upper bound of what they have used at one time.
func watchMemory() (stop func() float64) {
	earlier, peaksKiB := children("self"), map[string]int{}
	var sample func(parent string)
	sample = func(parent string) {
		for _, pid := range children(parent) {
			// Until it calls exec, a process shares its parent's memory.
			if slices.Contains(earlier, pid) || slices.Contains([]string{"", commandLine(parent)}, commandLine(pid)) {
				continue
			}
			status, _ := os.ReadFile("/proc/" + pid + "/status")
			_, value, _ := strings.Cut(string(status), "VmHWM:")
			var kib int
			if _, err := fmt.Sscan(value, &kib); err == nil {
				peaksKiB[pid] = kib
			}
			sample(pid)
		}
	}
	end := make(chan struct{})
	go func() {
		for tick := time.Tick(20 * time.Millisecond); ; {
			select {
			case <-tick:
				sample("self")
			case <-end:
				return
			}
		}
	}()
	return func() (sum float64) {
		end <- struct{}{}
		for _, kib := range peaksKiB {
			sum += float64(kib) / 1024
		}
		return sum
	}
}
