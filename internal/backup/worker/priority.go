package worker

import (
	"context"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// IdleIO is the I/O priority that uses a disk only when nothing else does.
const IdleIO = 8

type priorityKey struct{}

// WithIOPriority sets the I/O priority of the workers that are started with the returned context: a best-effort level
// from 0 (highest) to 7 (the default), or IdleIO.
func WithIOPriority(ctx context.Context, level int) context.Context {
	return context.WithValue(ctx, priorityKey{}, level)
}

func ioPriority(ctx context.Context) int {
	if level, ok := ctx.Value(priorityKey{}).(int); ok {
		return level
	}
	return IdleIO - 1
}

// lowerPriority takes from a new worker the privileges that it has inherited from the agent (Sauh's per-node service):
// the agent's share of the CPUs, and its protection from the OOM killer. A worker still works where a step is not
// permitted, so errors are ignored.
func lowerPriority(pid int, cgroup string, level int) {
	const (
		whoProcessGroup, classShift = 2, 13 // see ioprio_set(2)
		classBestEffort, classIdle  = 2, 3
	)
	priority := classBestEffort<<classShift | level
	if level >= IdleIO {
		priority = classIdle << classShift
	}
	_, _, _ = unix.Syscall(unix.SYS_IOPRIO_SET, whoProcessGroup, uintptr(pid), uintptr(priority))
	_ = os.WriteFile("/proc/"+strconv.Itoa(pid)+"/oom_score_adj", []byte("500"), 0)
	if cgroup != "" {
		_ = os.MkdirAll(cgroup, 0o755) //nolint:gosec // as all cgroups
		_ = os.WriteFile(filepath.Join(cgroup, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0)
	}
}
