package hostinfo

import (
	"fmt"
	"os"
	"strconv"
	"strings"
)

// Ticks is the time that all CPUs have spent since boot, in hundredths of a second.
type Ticks struct{ Busy, Waiting, total uint64 }

// ReadTicks reads the CPU time counters from /proc/stat.
func ReadTicks() (Ticks, error) {
	data, err := os.ReadFile("/proc/stat")
	if err != nil {
		return Ticks{}, fmt.Errorf("read CPU statistics: %w", err)
	}
	line, _, _ := strings.Cut(string(data), "\n")
	var t Ticks
	for i, f := range strings.Fields(line)[1:] {
		v, err := strconv.ParseUint(f, 10, 64)
		if err != nil || i > 7 { // guest time is in user time already
			break
		}
		t.total += v
		switch i {
		case 3: // idle
		case 4:
			t.Waiting += v
		default:
			t.Busy += v
		}
	}
	return t, nil
}

// Memory returns the machine's total and available bytes.
func Memory() (total, available int64, err error) {
	m, err := Meminfo()
	return m["MemTotal"], m["MemAvailable"], err
}

// Meminfo returns the values in /proc/meminfo by name, in bytes. MemAvailable includes the reclaimable part of the ZFS
// cache.
func Meminfo() (map[string]int64, error) {
	data, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return nil, fmt.Errorf("read memory statistics: %w", err)
	}
	arc, _ := os.ReadFile("/proc/spl/kstat/zfs/arcstats") // exists only with OpenZFS
	return parseMeminfo(string(data), string(arc)), nil
}

func parseMeminfo(meminfo, arcstats string) map[string]int64 {
	out := map[string]int64{}
	for line := range strings.Lines(meminfo) {
		f := strings.Fields(line)
		if len(f) < 3 { // a number of pages
			continue
		}
		kib, _ := strconv.ParseInt(f[1], 10, 64)
		out[strings.TrimSuffix(f[0], ":")] = kib << 10
	}
	arc := map[string]int64{}
	for line := range strings.Lines(arcstats) {
		if f := strings.Fields(line); len(f) == 3 { // name, type, value
			arc[f[0]], _ = strconv.ParseInt(f[2], 10, 64)
		}
	}
	// The kernel counts the ARC as used, but ZFS shrinks it down to c_min when memory is needed.
	out["MemAvailable"] = min(out["MemAvailable"]+max(arc["size"]-arc["c_min"], 0), out["MemTotal"])
	return out
}
