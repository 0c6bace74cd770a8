//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"
)

// Confinement is the set of restrictions that a program starts with and cannot lift.
type Confinement struct {
	// Cgroup is entered before the program's first instruction. It must exist.
	Cgroup string
	// User is the program's user and group ID. The program has no capabilities, cannot gain any, and cannot make the
	// system calls listed at [Confinement.Start]. 0 runs it as root, without these restrictions.
	User uint32
	// Groups are supplementary groups.
	Groups []uint32
	// Datagrams allows UDP in addition to TCP.
	Datagrams bool
	// IOUring allows io_uring, which can create sockets that the seccomp filter would refuse.
	IOUring bool
	// Prepare, if set, runs on the thread that starts the program, which inherits that thread's namespaces. The thread
	// is not used again.
	Prepare func() error
}

// Start starts cmd in a new session. cmd.Stdin must be nil; the program reads from /dev/null.
//
// The confined program cannot create namespaces, inspect other processes, load BPF programs, or use the kernel's
// keyrings or performance counters. It can open only TCP and Unix sockets, so it can neither query the network
// configuration (netlink) nor capture packets. It gets the default timer slack, regardless of [SetTimerSlack].
func (c Confinement) Start(cmd *exec.Cmd) error {
	// Every cgroup has this file. O_CREATE is for the plain directories that tests use.
	procs, err := os.OpenFile(filepath.Join(c.Cgroup, "cgroup.procs"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("enter cgroup %s: %w", c.Cgroup, err)
	}
	defer procs.Close()
	// A shell enters the cgroup and then execs the program. SysProcAttr.CgroupFD is not an option: a child that is
	// created in a cgroup that the guard (the node's self-fencing daemon) is freezing never reaches its exec. Until it
	// does, Go's vfork blocks this whole process, including the renewal of the node's HA lease. The kernel checks the
	// credentials of the process that opened the file (Linux 5.16), so the shell needs no privileges. It also resets
	// oom_score_adj, so that children do not inherit this process's OOM protection.
	cmd.Args = append([]string{
		"sh", "-c", `echo 0 >/proc/self/oom_score_adj; echo 0 >&0 && exec "$0" "$@" </dev/null`, cmd.Path,
	}, cmd.Args[1:]...)
	cmd.Path = "/bin/sh"
	cmd.Stdin = procs
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if c.User != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: c.User, Gid: c.User, Groups: c.Groups}
	}
	return onThread(func() error {
		if err := resetTimerSlack(); err != nil {
			return err
		}
		if c.Prepare != nil {
			if err := c.Prepare(); err != nil {
				return err
			}
		}
		if c.User != 0 {
			if err := c.confineThread(); err != nil {
				return err
			}
		}
		return cmd.Start()
	})
}

// onThread runs f on a dedicated thread that exits afterwards, so changes that f makes to the thread affect nothing
// else. Go does not clone new threads from a locked one. It never uses the main thread, which cannot exit, and whose
// namespaces and credentials are those that /proc/self shows.
func onThread(f func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked
		if unix.Gettid() == unix.Getpid() {
			result <- onThread(f) // runs on another thread, because this one is locked
			runtime.UnlockOSThread()
			return
		}
		result <- f()
	}()
	return <-result
}

// confineThread restricts the calling thread, and thus its children.
func (c Confinement) confineThread() error {
	for capability := uintptr(0); ; capability++ {
		err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0)
		if errors.Is(err, unix.EINVAL) {
			break // past the last capability
		} else if err != nil {
			return fmt.Errorf("drop capabilities: %w", err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	return c.filter().install()
}

// OpenAs opens a file with the permissions of a confined program of that user, so its error shows whether that program
// could open it.
func OpenAs(user uint32, path string, flags int) (f *os.File, err error) {
	err = onThread(func() error {
		// Raw system calls, because those of package syscall change every thread. The kernel drops root's file
		// capabilities when the thread's fsuid changes.
		for _, call := range [][3]uintptr{
			{unix.SYS_SETGROUPS}, {unix.SYS_SETFSGID, uintptr(user)}, {unix.SYS_SETFSUID, uintptr(user)},
		} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], call[2], 0); errno != 0 {
				return fmt.Errorf("switch to user %d: %w", user, errno)
			}
		}
		f, err = os.OpenFile(path, flags, 0)
		return err
	})
	return f, err
}
