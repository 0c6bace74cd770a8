package agent

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// ticks are what all processors have spent since the boot, in hundredths of a second.
type ticks struct{ busy, waiting, total uint64 }

func readTicks() (ticks, error) {
	data, err := os.ReadFile("/proc/stat")
	if err != nil {
		return ticks{}, fmt.Errorf("measure the processors: %w", err)
	}
	line, _, _ := strings.Cut(string(data), "\n")
	var t ticks
	for i, f := range strings.Fields(line)[1:] {
		v, err := strconv.ParseUint(f, 10, 64)
		if err != nil || i > 7 { // guest time is in user time already
			break
		}
		t.total += v
		switch i {
		case 3: // idle
		case 4:
			t.waiting += v
		default:
			t.busy += v
		}
	}
	return t, nil
}

// memory returns the machine's total and available bytes.
func memory() (total, available int64, err error) {
	m, err := meminfo()
	return m["MemTotal"], m["MemAvailable"], err
}

// meminfo is what the kernel tells of the machine's memory, in bytes, by the names in /proc/meminfo.
func meminfo() (map[string]int64, error) {
	data, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return nil, fmt.Errorf("measure memory: %w", err)
	}
	out := map[string]int64{}
	for line := range strings.Lines(string(data)) {
		f := strings.Fields(line)
		if len(f) < 3 { // a number of pages
			continue
		}
		kib, _ := strconv.ParseInt(f[1], 10, 64)
		out[strings.TrimSuffix(f[0], ":")] = kib << 10
	}
	return out, nil
}
