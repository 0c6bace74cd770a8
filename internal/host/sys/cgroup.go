package sys

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Cgroup is the directory of one cgroup in a cgroup v2 hierarchy. An error about
// one that does not exist satisfies errors.Is(err, fs.ErrNotExist).
type Cgroup string

// Create creates the cgroup and its parents, unless they exist.
func (c Cgroup) Create() error {
	if err := os.MkdirAll(string(c), 0o755); err != nil {
		return fmt.Errorf("create cgroup %s: %w", c, err)
	}
	return nil
}

// Remove removes the cgroup and those below it. The kernel refuses (EBUSY) while
// a living process is in one of them. A cgroup that does not exist is no error.
func (c Cgroup) Remove() error {
	if err := removeCgroupAt(unix.AT_FDCWD, string(c)); err != nil {
		return fmt.Errorf("remove cgroup %s: %w", c, err)
	}
	return nil
}

// removeCgroupAt descends by descriptors, because a container can nest cgroups deeper than a path can be long.
func removeCgroupAt(parent int, name string) error {
	fd, err := unix.Openat(parent, name, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	dir := os.NewFile(uintptr(fd), name)
	defer dir.Close()
	entries, err := dir.ReadDir(-1)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if !e.IsDir() {
			continue
		}
		if err := removeCgroupAt(fd, e.Name()); err != nil {
			return err
		}
	}
	if err := unix.Unlinkat(parent, name, unix.AT_REMOVEDIR); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Freeze tells the kernel to freeze every process in the cgroup, including those that enter it later. It does not wait;
// see Frozen.
func (c Cgroup) Freeze() error { return c.write("cgroup.freeze", "1") }

// Thaw lets the processes of a frozen cgroup run again.
func (c Cgroup) Thaw() error { return c.write("cgroup.freeze", "0") }

// Kill sends SIGKILL to every process that is in the cgroup now, frozen ones
// included. It does not wait: see Populated and WaitEmpty.
func (c Cgroup) Kill() error { return c.write("cgroup.kill", "1") }

// Populated reports whether the cgroup or one below it has a live process. Zombies do not count.
func (c Cgroup) Populated() (bool, error) { return c.event("populated") }

// Procs lists the process ids in the cgroup itself.
func (c Cgroup) Procs() ([]int, error) {
	b, err := os.ReadFile(filepath.Join(string(c), "cgroup.procs"))
	if err != nil {
		return nil, fmt.Errorf("list processes of cgroup %s: %w", c, err)
	}
	var pids []int
	for field := range strings.FieldsSeq(string(b)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return nil, fmt.Errorf("list processes of cgroup %s: %w", c, err)
		}
		pids = append(pids, pid)
	}
	return pids, nil
}

// Add moves a process into the cgroup.
func (c Cgroup) Add(pid int) error { return c.write("cgroup.procs", strconv.Itoa(pid)) }

// WaitEmpty waits until the cgroup has no live process, or ctx is done. A cgroup that does not exist or is removed
// counts as empty.
func (c Cgroup) WaitEmpty(ctx context.Context) error {
	err := c.wait(ctx, func() (bool, error) {
		populated, err := c.Populated()
		return !populated, err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// markPrefix is the namespace of extended attributes that only root can access.
const markPrefix = "trusted."

// SetMark stores a value as an extended attribute of the cgroup's directory. It lives in kernel memory exactly as long
// as the cgroup, and only root can access it. name has no namespace prefix, as in "sauh.guard".
func (c Cgroup) SetMark(name string, value []byte) error {
	if err := unix.Setxattr(string(c), markPrefix+name, value, 0); err != nil {
		return fmt.Errorf("mark cgroup %s: %w", c, err)
	}
	return nil
}

// Mark returns the value that SetMark stored; ok is false when there is none.
func (c Cgroup) Mark(name string) (value []byte, ok bool, err error) {
	buf := make([]byte, 64<<10) // the largest value that the kernel stores
	n, err := unix.Getxattr(string(c), markPrefix+name, buf)
	if errors.Is(err, unix.ENODATA) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, fmt.Errorf("read mark of cgroup %s: %w", c, err)
	}
	return buf[:n], true, nil
}

// ClearMark removes a mark. A missing mark or cgroup is not an error.
func (c Cgroup) ClearMark(name string) error {
	err := unix.Removexattr(string(c), markPrefix+name)
	if err == nil || errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("clear mark of cgroup %s: %w", c, err)
}

// Enable enables controllers such as "cpu" and "memory" for the cgroups below c. It returns fs.ErrNotExist for a
// controller that c itself lacks.
func (c Cgroup) Enable(controllers ...string) error {
	have, err := os.ReadFile(filepath.Join(string(c), "cgroup.controllers"))
	if err != nil {
		return fmt.Errorf("read controllers of cgroup %s: %w", c, err)
	}
	for _, name := range controllers {
		if !slices.Contains(strings.Fields(string(have)), name) {
			return fmt.Errorf("cgroup %s has no controller %s: %w", c, name, fs.ErrNotExist)
		}
		if err := c.write("cgroup.subtree_control", "+"+name); err != nil {
			return err
		}
	}
	return nil
}

// SetCPUWeight sets c's share of the CPU under contention with its siblings: 1 to 10000, and 100 by default.
func (c Cgroup) SetCPUWeight(weight int) error { return c.write("cpu.weight", strconv.Itoa(weight)) }

// LimitMemory sets memory.high, above which the kernel throttles the cgroup and reclaims its memory, and memory.max,
// above which it kills its processes. Both are in bytes.
func (c Cgroup) LimitMemory(high, limit int64) error {
	return errors.Join(c.write("memory.max", strconv.FormatInt(limit, 10)),
		c.write("memory.high", strconv.FormatInt(high, 10)))
}

func (c Cgroup) write(file, value string) error {
	f, err := os.OpenFile(filepath.Join(string(c), file), os.O_WRONLY|os.O_TRUNC, 0)
	if err != nil {
		return fmt.Errorf("write %s of cgroup %s: %w", file, c, err)
	}
	_, err = f.WriteString(value)
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write %s of cgroup %s: %w", file, c, cgroupGone(err))
	}
	return nil
}

// cgroupGone maps ENODEV, which the kernel returns for an open file of a removed cgroup, to fs.ErrNotExist.
func cgroupGone(err error) error {
	if errors.Is(err, unix.ENODEV) {
		return fs.ErrNotExist
	}
	return err
}

// CPUTime returns the total CPU time of the cgroup and those below it. For the root cgroup, that is the machine's since
// its boot.
func (c Cgroup) CPUTime() (time.Duration, error) {
	b, err := os.ReadFile(filepath.Join(string(c), "cpu.stat"))
	if err != nil {
		return 0, fmt.Errorf("read CPU time of cgroup %s: %w", c, cgroupGone(err))
	}
	for line := range strings.Lines(string(b)) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), " "); ok && name == "usage_usec" {
			usec, err := strconv.ParseInt(value, 10, 64)
			if err != nil {
				return 0, fmt.Errorf("read CPU time of cgroup %s: %w", c, err)
			}
			return time.Duration(usec) * time.Microsecond, nil
		}
	}
	return 0, fmt.Errorf(
		"read CPU time of cgroup %s: cpu.stat has no usage_usec; cgroup v2 on Linux 5.8 or later is required", c,
	)
}

// event reads one of the flags in cgroup.events.
func (c Cgroup) event(key string) (bool, error) {
	b, err := os.ReadFile(filepath.Join(string(c), "cgroup.events"))
	if err != nil {
		return false, fmt.Errorf("read events of cgroup %s: %w", c, cgroupGone(err))
	}
	for line := range strings.Lines(string(b)) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), " "); ok && name == key {
			return value == "1", nil
		}
	}
	return false, fmt.Errorf("read events of cgroup %s: %q is missing; cgroup v2 on Linux 5.2 or later is required",
		c, key)
}

// wait evaluates done at each change of cgroup.events, which the kernel signals with POLLPRI, and every pollMS to
// notice that ctx is done.
func (c Cgroup) wait(ctx context.Context, done func() (bool, error)) error {
	const pollMS = 50
	f, err := os.Open(filepath.Join(string(c), "cgroup.events"))
	if err != nil {
		return fmt.Errorf("wait for cgroup %s: %w", c, err)
	}
	defer f.Close()
	fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLPRI}}
	buf := make([]byte, 256)
	for {
		// The kernel announces changes since the last read of this descriptor.
		if _, err := f.ReadAt(buf, 0); errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("wait for cgroup %s: %w", c, fs.ErrNotExist)
		}
		if ok, err := done(); ok || err != nil {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("wait for cgroup %s: %w", c, ctx.Err())
		}
		if _, err := unix.Poll(fds, pollMS); err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for cgroup %s: %w", c, err)
		}
	}
}
