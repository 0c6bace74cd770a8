package guest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// echoCommand is the argument that makes the guest's program run the echo service.
const echoCommand = "echo"

// runEcho runs the echo service in its own process until ctx is done. A reply must measure the platform, not the
// guest's load, so it waits neither for other goroutines nor for other processes. The path from request to reply is
// also short, because an emulated CPU must translate all code again after a migration.
func runEcho(ctx context.Context) error {
	c := exec.CommandContext(ctx, "/proc/self/exe", echoCommand)
	c.Stderr = os.Stderr
	c.Env = []string{"GODEBUG=asyncpreemptoff=1"}
	c.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := c.Run(); err != nil {
		return fmt.Errorf("serve echo: %w", err)
	}
	return nil
}

// IsEcho reports whether the program was started by [Run] to be the echo service; [Echo] does the work.
func IsEcho(args []string) bool { return len(args) == 2 && args[1] == echoCommand }

// Echo returns every datagram received on port to its sender, and never stops. It ignores errors of single datagrams
// (the network is not up yet, the sender has gone).
//
// Its thread has real-time priority, so it must never wait for another thread: Go's scheduler waits by spinning, which
// would stall a guest with one CPU. It therefore makes raw system calls that bypass the scheduler, and asynchronous
// preemption is disabled (GODEBUG in [runEcho]).
func Echo(port int) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open echo socket: %w", err)
	}
	if err := unix.Bind(fd, &unix.SockaddrInet4{Port: port}); err != nil {
		return fmt.Errorf("listen for echo on UDP port %d: %w", port, err)
	}
	debug.SetGCPercent(-1) // nothing is allocated from here on
	var (
		buf  [64 << 10]byte
		from unix.RawSockaddrInet4
	)
	runtime.LockOSThread()
	attr := unix.SchedAttr{
		Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Flags: unix.SCHED_FLAG_RESET_ON_FORK, Priority: 1,
	}
	// A container may not use real-time priority.
	if err := unix.SchedSetAttr(0, &attr, 0); err != nil && !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("raise echo priority: %w", err)
	}
	for {
		size := uint32(unsafe.Sizeof(from))
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&buf)),
			unsafe.Sizeof(buf), 0,
			uintptr(unsafe.Pointer(&from)), uintptr(unsafe.Pointer(&size)))
		if errno == 0 {
			_, _, _ = unix.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&buf)), n, 0,
				uintptr(unsafe.Pointer(&from)), uintptr(size))
		}
	}
}
