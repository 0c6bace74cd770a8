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

// Confinement is what a program starts with and never gets rid of.
type Confinement struct {
	// Cgroup is entered before the program's first instruction. It must be there.
	Cgroup string
	// User is the program's user and group. It has no capabilities then, cannot gain any, and the system calls
	// that [Confinement.Start] names are closed to it. 0 is root, who is not confined.
	User uint32
	// Groups are further groups.
	Groups []uint32
	// Datagrams allows UDP beside TCP.
	Datagrams bool
	// Rings allows io_uring, through which sockets can be had that the filter of system calls would refuse.
	Rings bool
	// Prepare, if set, runs on the thread that starts the program, which inherits that thread's namespaces. The thread
	// is not used again.
	Prepare func() error
}

// Start starts cmd, in a session of its own. Its standard input must not be set: the program finds it empty.
//
// The confined program cannot make namespaces, look into other processes, load BPF, use the kernel's keys or its performance
// counters; of sockets it has TCP and Unix ones, so that it cannot ask the kernel for its network (netlink) nor hear what passes.
// Its timers are as exact as the kernel's usual, whatever [SetTimerSlack] made of this process.
func (c Confinement) Start(cmd *exec.Cmd) error {
	// Every cgroup has the file; a directory that stands for one in a test gets it.
	procs, err := os.OpenFile(filepath.Join(c.Cgroup, "cgroup.procs"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("enter cgroup %s: %w", c.Cgroup, err)
	}
	defer procs.Close()
	// A shell enters the cgroup and becomes the program. Not SysProcAttr.CgroupFD: a child that is born into a cgroup which
	// the guard freezes at that moment never reaches its exec, and until it does Go's vfork stops the whole
	// agent, the lease's renewal included. The kernel looks at who opened the file (Linux 5.16), so the shell needs no rights.
	// If the agent is spared when memory runs out, its children are not.
	cmd.Args = append([]string{"sh", "-c", `echo 0 >/proc/self/oom_score_adj; echo 0 >&0 && exec "$0" "$@" </dev/null`, cmd.Path}, cmd.Args[1:]...)
	cmd.Path = "/bin/sh"
	cmd.Stdin = procs
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if c.User != 0 {
		cmd.SysProcAttr.Credential = &syscall.Credential{Uid: c.User, Gid: c.User, Groups: c.Groups}
	}
	return onThread(func() error {
		if err := punctual(); err != nil {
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

// onThread runs f on a thread that is used for nothing else, before or after: what f does to it ends with it. Go does not
// make other threads from one that is locked. It is never the process's first thread, which does not end before the process does, and whose namespaces
// and rights are what /proc/self shows.
func onThread(f func() error) error {
	result := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // for good
		if unix.Gettid() == unix.Getpid() {
			result <- onThread(f) // on another one, because this one is held
			runtime.UnlockOSThread()
			return
		}
		result <- f()
	}()
	return <-result
}

// confineThread takes from the calling thread, and so from its children, what they could gain.
func (c Confinement) confineThread() error {
	for capability := uintptr(0); ; capability++ {
		err := unix.Prctl(unix.PR_CAPBSET_DROP, capability, 0, 0, 0)
		if errors.Is(err, unix.EINVAL) {
			break // the kernel knows no more
		} else if err != nil {
			return fmt.Errorf("drop capabilities: %w", err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	return c.filter().install()
}

// OpenAs opens a file with the rights that a confined program of that user has, so its error tells whether the program could.
func OpenAs(user uint32, path string, flags int) (f *os.File, err error) {
	err = onThread(func() error {
		// The system calls themselves, because those of package syscall change every thread. The kernel takes root's
		// power over files away when the thread's user for files is another one.
		for _, call := range [][3]uintptr{{unix.SYS_SETGROUPS}, {unix.SYS_SETFSGID, uintptr(user)}, {unix.SYS_SETFSUID, uintptr(user)}} {
			if _, _, errno := unix.RawSyscall(call[0], call[1], call[2], 0); errno != 0 {
				return fmt.Errorf("switch to user %d: %w", user, errno)
			}
		}
		f, err = os.OpenFile(path, flags, 0)
		return err
	})
	return f, err
}
