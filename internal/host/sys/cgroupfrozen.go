package sys

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Frozen reports whether every user thread of the cgroup is frozen: it runs no user code, and is in no system call.
//
// Normally cgroup.events says so. But older kernels, such as Linux 6.1, put kernel threads of KVM and vhost into
// QEMU's cgroup, never freeze them, and therefore never report the cgroup as frozen. If the cgroup has kernel threads,
// Frozen looks at each of the other threads instead.
func (c Cgroup) Frozen() (bool, error) {
	if frozen, err := c.event("frozen"); frozen || err != nil {
		return frozen, err
	}
	if requested, err := c.freezeRequested(); !requested || err != nil {
		return false, err
	}
	threads, err := c.threads()
	if err != nil || !onlyKernelThreadsRun("/proc", threads) {
		return false, err
	}
	// A thread that was still in clone(2) when the list was read may have added another before it froze.
	again, err := c.threads()
	return err == nil && slices.Equal(threads, again), err
}

// freezeRequested reports whether Freeze was called on c itself, and not only on a cgroup above it.
func (c Cgroup) freezeRequested() (bool, error) {
	requested, err := os.ReadFile(filepath.Join(string(c), "cgroup.freeze"))
	if err != nil {
		return false, fmt.Errorf("read freezer state of cgroup %s: %w", c, cgroupGone(err))
	}
	return bytes.HasPrefix(requested, []byte("1")), nil
}

// threads lists the ids of the threads in the cgroup and below it, sorted.
func (c Cgroup) threads() ([]string, error) {
	list, err := os.ReadFile(filepath.Join(string(c), "cgroup.threads"))
	entries, dirErr := os.ReadDir(string(c))
	if err := errors.Join(err, dirErr); err != nil {
		return nil, fmt.Errorf("list threads of cgroup %s: %w", c, cgroupGone(err))
	}
	threads := strings.Fields(string(list))
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		below, err := Cgroup(filepath.Join(string(c), e.Name())).threads()
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		threads = append(threads, below...)
	}
	slices.Sort(threads)
	return threads, nil
}

// onlyKernelThreadsRun reports whether there is a kernel thread among threads, and all others are frozen. A thread that
// cannot be inspected counts as running.
func onlyKernelThreadsRun(proc string, threads []string) bool {
	found := false
	for _, id := range threads {
		switch {
		// outside this pid namespace, so not started by this node; kernel threads look like this in a container
		case id == "0":
			found = true
		case inFreezerTrap(filepath.Join(proc, id)):
		case isKernelThread(filepath.Join(proc, id)):
			found = true
		default:
			return false
		}
	}
	return found
}

// inFreezerTrap reports whether a thread sleeps where the freezer stops it: in the delivery of signals, on its way back
// to user code. wchan names a function only while the thread is off the run queue. Depending on inlining, it is the
// trap itself or its caller; the kernel also counts a thread that a signal or a debugger has stopped as frozen.
func inFreezerTrap(thread string) bool {
	wchan, _ := os.ReadFile(filepath.Join(thread, "wchan"))
	function, _, _ := strings.Cut(string(wchan), ".") // compilers add suffixes such as ".isra.0"
	return slices.Contains([]string{"do_freezer_trap", "get_signal", "do_signal_stop", "ptrace_stop"}, function)
}

func isKernelThread(thread string) bool {
	const (
		flagsField = 6          // of stat, counted from the state, which follows the name
		pfKthread  = 0x00200000 // linux/sched.h
	)
	stat, _ := os.ReadFile(filepath.Join(thread, "stat"))
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	if len(fields) <= flagsField {
		return false
	}
	flags, err := strconv.ParseUint(fields[flagsField], 10, 64)
	return err == nil && flags&pfKthread != 0
}
