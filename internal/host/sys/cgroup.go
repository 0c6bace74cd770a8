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

// Create makes the directory and its parents; one that exists is left as it is.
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

// Freeze tells the kernel to freeze every process of the cgroup, and those that
// enter it later. It does not wait: see Frozen.
func (c Cgroup) Freeze() error { return c.write("cgroup.freeze", "1") }

// Thaw lets the processes of a frozen cgroup run again.
func (c Cgroup) Thaw() error { return c.write("cgroup.freeze", "0") }

// Kill sends SIGKILL to every process that is in the cgroup now, frozen ones
// included. It does not wait: see Populated and WaitEmpty.
func (c Cgroup) Kill() error { return c.write("cgroup.kill", "1") }

// Populated says whether a living process is in the cgroup or below it; a zombie is none.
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

// WaitEmpty waits until no living process is in the cgroup, or ctx is done. A
// cgroup that does not exist, or is removed meanwhile, is empty.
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

// markPrefix is the class of extended attributes that only root may touch.
const markPrefix = "trusted."

// SetMark stores a value with the cgroup, as an extended attribute of its
// directory. It lives in the kernel's memory exactly as long as the cgroup does, and only
// root reads and writes it. The name is without the attribute's class, such as "sauh.guard".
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

// ClearMark removes a mark; one that is not there is no error, nor is a cgroup that is gone.
func (c Cgroup) ClearMark(name string) error {
	err := unix.Removexattr(string(c), markPrefix+name)
	if err == nil || errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("clear mark of cgroup %s: %w", c, err)
}

// Enable gives the cgroups below c the controllers named, "cpu" and "memory" say. One that c does not have itself cannot be given: fs.ErrNotExist.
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

// Weigh sets the share of the processors that c gets when others beside it want them too: 1 to 10000, and 100 where nobody has said.
func (c Cgroup) Weigh(weight int) error { return c.write("cpu.weight", strconv.Itoa(weight)) }

// BoundMemory sets above how many bytes the kernel slows the cgroup's processes down to take memory back, and above how many it ends them.
func (c Cgroup) BoundMemory(slowed, ended int64) error {
	return errors.Join(c.write("memory.max", strconv.FormatInt(ended, 10)), c.write("memory.high", strconv.FormatInt(slowed, 10)))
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

// cgroupGone turns ENODEV, the kernel's answer on a file whose cgroup was removed
// after the file was opened, into fs.ErrNotExist.
func cgroupGone(err error) error {
	if errors.Is(err, unix.ENODEV) {
		return fs.ErrNotExist
	}
	return err
}

// CPUTime is the processor time that the cgroup and those below it have used since it was made; at the root of the
// hierarchy, all that the machine has used since its boot.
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
	return 0, fmt.Errorf("read CPU time of cgroup %s: cpu.stat has no usage_usec; cgroup v2 on Linux 5.8 or later is required", c)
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
	return false, fmt.Errorf("read events of cgroup %s: %q is missing; cgroup v2 on Linux 5.2 or later is required", c, key)
}

// wait evaluates done at each change of cgroup.events, which the kernel
// announces by POLLPRI, and every pollMS so that the end of ctx is seen.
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
