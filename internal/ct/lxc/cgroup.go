package lxc

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// The children of a guest's cgroup, besides [sys.DiskCgroup].
const (
	// payloadCgroup has the limits and is frozen by a pause. LXC creates and removes the cgroups below it.
	payloadCgroup = "ct"
	monitorCgroup = "monitor"
	// startCgroup is where lxc-start begins. LXC creates missing cgroups, so lxc-start must be inside the guest's
	// cgroup and be killed with it.
	startCgroup = "start"
)

// Limits are a container's resources.
type Limits struct {
	MemoryMiB int64 `json:"memory_mib"`
	SwapMiB   int64 `json:"swap_mib"`
	// Cores is the number of CPUs that the container sees, and CPULimit the CPU time that it gets. 0 is no limit.
	Cores    int     `json:"cores,omitempty"`
	CPULimit float64 `json:"cpu_limit,omitempty"`
	// CPUUnits is its weight among the guests; 0 is the default.
	CPUUnits int64 `json:"cpu_units,omitempty"`
}

// createCgroups creates the children of group, but never group itself: the guard (the node's self-fencing daemon)
// removes it to forbid the start of an HA-managed container.
func createCgroups(id model.VMID, group sys.Cgroup) error {
	for _, name := range []string{sys.DiskCgroup, startCgroup, payloadCgroup} {
		err := os.Mkdir(string(group.Child(name)), 0o755)
		if errors.Is(err, fs.ErrNotExist) {
			return model.Errorf(model.ErrUnavailable, "cannot start container %s: its cgroup %s is missing, so it is "+
				"not authorized to run on this node", id, group)
		} else if err != nil {
			return fmt.Errorf("create cgroup: %w", err)
		}
	}
	for _, controller := range []string{"cpu", "cpuset", "memory", "pids"} {
		enable(group, controller)
	}
	return nil
}

// enable enables a controller for the children of group. Errors are ignored here and surface when the limit is set.
func enable(group sys.Cgroup, controller string) {
	if parent := filepath.Dir(string(group)); isBelow(parent, cgroupRoot) {
		enable(sys.Cgroup(parent), controller)
	}
	_ = group.Enable(controller)
}

// removeCgroups removes the children of group, which have no processes.
func removeCgroups(group sys.Cgroup) error {
	var errs []error
	for _, name := range []string{payloadCgroup, monitorCgroup, startCgroup, sys.DiskCgroup} {
		errs = append(errs, group.Child(name).Remove())
	}
	return errors.Join(errs...)
}

func writeCgroup(group sys.Cgroup, file, value string) error {
	f, err := os.OpenFile(filepath.Join(string(group), file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(value + "\n")
	return errors.Join(err, f.Close())
}

func readCgroup(group sys.Cgroup, file string) string {
	text, _ := os.ReadFile(filepath.Join(string(group), file)) // a missing controller reads as empty
	return strings.TrimSpace(string(text))
}

// apply sets the limits of the container in group, and returns the names of those that have no controller.
func (l Limits) apply(group sys.Cgroup) (missing []string, err error) {
	payload := group.Child(payloadCgroup)
	collect := func(name string, wanted bool, writeErr error) {
		if !errors.Is(writeErr, fs.ErrNotExist) {
			err = errors.Join(err, writeErr)
		} else if wanted {
			missing = append(missing, name)
		}
	}
	collect("swap", true, writeCgroup(payload, "memory.swap.max", strconv.FormatInt(l.SwapMiB<<20, 10)))
	collect("memory", true, writeCgroup(payload, "memory.max", strconv.FormatInt(l.MemoryMiB<<20, 10)))
	collect("cores", l.Cores > 0, pinCPUs(group, l.Cores))
	collect("cpulimit", l.CPULimit > 0, payload.ShareCPU(l.CPULimit, 0))
	collect("cpuunits", l.CPUUnits > 0, group.ShareCPU(0, l.CPUUnits))
	return missing, err
}

// unenforced returns the names of the limits that have no controller in group, as apply does, but changes nothing.
func (l Limits) unenforced(group sys.Cgroup) (names []string) {
	for _, limit := range []struct {
		name, file string
		wanted     bool
	}{
		{"swap", "memory.swap.max", true},
		{"memory", "memory.max", true},
		{"cores", "cpuset.cpus", l.Cores > 0},
		{"cpulimit", "cpu.max", l.CPULimit > 0},
		{"cpuunits", "cpu.weight", l.CPUUnits > 0},
	} {
		_, err := os.Stat(filepath.Join(string(group), payloadCgroup, limit.file))
		if limit.wanted && errors.Is(err, fs.ErrNotExist) {
			names = append(names, limit.name)
		}
	}
	return names
}

// UnenforcedLimits returns the names of the container's limits for which the node has no cgroup controller.
func (p *Process) UnenforcedLimits() []string { return p.Spec().Limits.unenforced(p.state.Cgroup) }

// pinCPUs pins the container to the CPUs that the fewest other containers use.
func pinCPUs(group sys.Cgroup, cores int) error {
	payload := group.Child(payloadCgroup)
	cpus := parseCPUs(readCgroup(group, "cpuset.cpus.effective"))
	if cores == 0 || cores >= len(cpus) {
		return writeCgroup(payload, "cpuset.cpus", readCgroup(group, "cpuset.cpus.effective"))
	}
	if len(parseCPUs(readCgroup(payload, "cpuset.cpus"))) == cores {
		return nil
	}
	users := map[int]int{}
	others, _ := filepath.Glob(filepath.Join(filepath.Dir(string(group)), "*", payloadCgroup)) // the pattern is valid
	for _, other := range slices.DeleteFunc(others, func(o string) bool { return o == string(payload) }) {
		for _, cpu := range parseCPUs(readCgroup(sys.Cgroup(other), "cpuset.cpus")) {
			users[cpu]++
		}
	}
	// Containers that start at the same time do not see each other, so each begins its search elsewhere.
	id, _ := strconv.Atoi(filepath.Base(string(group)))
	first := id * cores % len(cpus)
	cpus = slices.Concat(cpus[first:], cpus[:first])
	slices.SortStableFunc(cpus, func(a, b int) int { return cmp.Compare(users[a], users[b]) })
	var list []string
	for _, cpu := range cpus[:cores] {
		list = append(list, strconv.Itoa(cpu))
	}
	return writeCgroup(payload, "cpuset.cpus", strings.Join(list, ","))
}

// parseCPUs parses the kernel's CPU list format, such as "0-3,8".
func parseCPUs(list string) []int {
	var cpus []int
	for part := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(part, "-")
		first, err := strconv.Atoi(from)
		last, _ := strconv.Atoi(cmp.Or(to, from))
		for cpu := first; err == nil && cpu <= last; cpu++ {
			cpus = append(cpus, cpu)
		}
	}
	return cpus
}

// CPUs is the number of CPUs that the container can use.
func (l Limits) CPUs() int { return min(cmp.Or(l.Cores, runtime.NumCPU()), runtime.NumCPU()) }

// eachProcess calls f for the processes in group and below it, until f returns false.
func eachProcess(group sys.Cgroup, f func(pid int) bool) {
	_ = filepath.WalkDir(string(group), func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() {
			return nil //nolint:nilerr // cgroups come and go
		}
		pids, _ := sys.Cgroup(path).Procs()
		if slices.ContainsFunc(pids, func(pid int) bool { return !f(pid) }) {
			return fs.SkipAll
		}
		return nil
	})
}
