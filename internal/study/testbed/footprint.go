package testbed

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// Footprint is the memory that a lab node uses outside its containers' own processes.
type Footprint struct {
	// HelperBytes is the proportional set size of the processes in the guests' cgroups, other than the containers' own.
	// ServiceBytes is that of the node's remaining processes.
	HelperBytes, ServiceBytes int64
	// KernelBytes is the unreclaimable kernel memory of this machine, which the nodes share.
	KernelBytes int64
}

// Footprint takes the least of ten samples in two seconds, which leaves out short-lived processes.
func (b *Testbed) Footprint(ctx context.Context, node string) (least Footprint, err error) {
	for i := range 10 {
		if !wait.Sleep(ctx, 200*time.Millisecond) {
			return least, ctx.Err()
		}
		f, err := b.lab.footprint(node)
		if err != nil {
			return least, fmt.Errorf("read the memory use of %s: %w", node, err)
		}
		if i == 0 {
			least = f
		}
		least = Footprint{
			min(least.HelperBytes, f.HelperBytes), min(least.ServiceBytes, f.ServiceBytes),
			min(least.KernelBytes, f.KernelBytes),
		}
	}
	return least, nil
}

// footprint recognizes a container's own processes by their PID namespace.
func (l *Lab) footprint(node string) (f Footprint, err error) {
	namespace := func(pid int) (string, error) { return os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", pid)) }
	own, ownErr := namespace(l.node(node).pid)
	all, allErr := sys.CgroupProcesses(l.lab.Cgroup(node))
	meminfo, infoErr := os.ReadFile("/proc/meminfo")
	if err := cmp.Or(ownErr, allErr, infoErr); err != nil {
		return f, err
	}
	// The cgroup does not exist until the first guest starts.
	guests, _ := sys.CgroupProcesses(filepath.Join(l.lab.Cgroup(node), "sauh", "guests"))
	for _, pid := range all {
		ns, nsErr := namespace(pid)
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/smaps_rollup", pid))
		switch {
		case nsErr != nil || err != nil: // it has exited
		case !slices.Contains(guests, pid):
			f.ServiceBytes += sumKiB(string(text), "Pss", "SwapPss")
		case ns == own:
			f.HelperBytes += sumKiB(string(text), "Pss", "SwapPss")
		}
	}
	f.KernelBytes = sumKiB(string(meminfo), "SUnreclaim", "KernelStack", "PageTables", "Percpu")
	return f, nil
}

// sumKiB adds up lines such as "Pss: 12 kB", in bytes.
func sumKiB(text string, names ...string) (bytes int64) {
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) == 3 && slices.Contains(names, strings.TrimSuffix(f[0], ":")) {
			kib, _ := strconv.ParseInt(f[1], 10, 64) // the kernel writes a number
			bytes += kib << 10
		}
	}
	return bytes
}
