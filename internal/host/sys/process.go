//go:build linux

package sys

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// ProcessStart returns the start time of a process in clock ticks since boot. Together with the boot ID, it
// distinguishes a process from a later one with the same PID. It returns os.ErrProcessDone for a missing process or a
// zombie.
func ProcessStart(pid int) (uint64, error) {
	fields, err := processStat(pid)
	if err != nil {
		return 0, err
	}
	return strconv.ParseUint(fields[19], 10, 64)
}

// exiting reports whether a process has begun to exit, or has ended.
func exiting(pid int) bool {
	fields, err := processStat(pid)
	if err != nil {
		return errors.Is(err, os.ErrProcessDone)
	}
	const pfExiting = 0x4
	flags, err := strconv.ParseUint(fields[6], 10, 64)
	return err == nil && flags&pfExiting != 0
}

// processStat returns the fields of /proc/PID/stat from the state on, or os.ErrProcessDone as ProcessStart does.
func processStat(pid int) ([]string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return nil, os.ErrProcessDone
	} else if err != nil {
		return nil, err
	}
	// The name in parentheses may itself hold blanks and parentheses.
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(fields) < 20 {
		return nil, fmt.Errorf("read /proc/%d/stat: %d fields", pid, len(fields))
	}
	if fields[0] == "Z" || fields[0] == "X" {
		return nil, os.ErrProcessDone
	}
	return fields, nil
}

// ProcessMemory returns a process's resident memory in bytes, or fs.ErrNotExist if there is no such process.
func ProcessMemory(pid int) (int64, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0, fmt.Errorf("read memory usage of process %d: %w", pid, err)
	}
	f := strings.Fields(string(b))
	if len(f) < 2 {
		return 0, fmt.Errorf("read memory usage of process %d: unexpected statm content %q", pid, b)
	}
	pages, err := strconv.ParseInt(f[1], 10, 64)
	if err != nil {
		return 0, fmt.Errorf("read memory usage of process %d: %w", pid, err)
	}
	return pages * int64(os.Getpagesize()), nil
}

// ProcessSwap returns a process's swapped-out memory in bytes, or fs.ErrNotExist if there is no such process.
func ProcessSwap(pid int) (int64, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return 0, fmt.Errorf("read swap usage of process %d: %w", pid, err)
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) == 3 && f[0] == "VmSwap:" {
			kib, err := strconv.ParseInt(f[1], 10, 64)
			return kib << 10, err
		}
	}
	return 0, nil // kernel threads have none
}

// ProcessArgs returns the argument vector of the process pid. A process that is
// gone gives os.ErrProcessDone.
func ProcessArgs(pid int) ([]string, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ESRCH) {
		return nil, os.ErrProcessDone
	} else if err != nil {
		return nil, err
	}
	return strings.Split(strings.TrimSuffix(string(text), "\x00"), "\x00"), nil
}

// TryLockFile opens or creates the file at path and locks it until the file is closed or this process exits. If it is
// already locked, the error wraps unix.EWOULDBLOCK.
func TryLockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, err
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return nil, fmt.Errorf("lock %s: %w", path, err)
	}
	return f, nil
}

// FileSystem holds the sizes that statfs reports, in bytes.
type FileSystem struct {
	Total     int64
	Free      int64
	Available int64 // to processes without privileges
}

// StatFS returns the sizes of the file system that holds path.
func StatFS(path string) (FileSystem, error) {
	var s unix.Statfs_t
	if err := unix.Statfs(path, &s); err != nil {
		return FileSystem{}, &fs.PathError{Op: "statfs", Path: path, Err: err}
	}
	unit := s.Bsize
	return FileSystem{
		Total:     int64(s.Blocks) * unit,
		Free:      int64(s.Bfree) * unit,
		Available: int64(s.Bavail) * unit,
	}, nil
}

// FreeHugePages returns the number of huge pages of size bytes in the kernel's pool that are neither mapped nor
// reserved.
func FreeHugePages(size int64) (int64, error) {
	dir := fmt.Sprintf("/sys/kernel/mm/hugepages/hugepages-%dkB/", size>>10)
	var count [2]int64
	for i, name := range []string{"free_hugepages", "resv_hugepages"} {
		text, err := os.ReadFile(dir + name)
		if errors.Is(err, fs.ErrNotExist) {
			return 0, nil // no pages of that size
		}
		if err != nil {
			return 0, err
		}
		if count[i], err = strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err != nil {
			return 0, fmt.Errorf("read %s%s: %w", dir, name, err)
		}
	}
	return count[0] - count[1], nil
}
