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

// echoCommand is the argument with which the guest's program is its echo service.
const echoCommand = "echo"

// runEcho keeps the echo service in a process of its own until ctx ends. An answer is to tell how the machine does, not how busy the
// guest is: so it neither waits for other work of Go's nor for other processes, and on an emulated processor, on which
// whatever runs for the first time after a move has to be translated, few instructions are between a question and its answer.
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

// Echo sends every datagram to port back, for ever. Errors of single datagrams (the network is not up yet, the sender has gone) are
// none of its business.
//
// Its thread goes before all others of the guest, so it must never wait for one of them: Go's scheduler does that by spinning, and a
// guest with one processor then stands still. That is why it calls the kernel past the scheduler, which must not interrupt it either (GODEBUG in [runEcho]).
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
	attr := unix.SchedAttr{Size: unix.SizeofSchedAttr, Policy: unix.SCHED_FIFO, Flags: unix.SCHED_FLAG_RESET_ON_FORK, Priority: 1}
	// A container may not use real-time priority.
	if err := unix.SchedSetAttr(0, &attr, 0); err != nil && !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("raise echo priority: %w", err)
	}
	for {
		size := uint32(unsafe.Sizeof(from))
		n, _, errno := unix.RawSyscall6(unix.SYS_RECVFROM, uintptr(fd), uintptr(unsafe.Pointer(&buf)), unsafe.Sizeof(buf), 0,
			uintptr(unsafe.Pointer(&from)), uintptr(unsafe.Pointer(&size)))
		if errno == 0 {
			_, _, _ = unix.RawSyscall6(unix.SYS_SENDTO, uintptr(fd), uintptr(unsafe.Pointer(&buf)), n, 0, uintptr(unsafe.Pointer(&from)), uintptr(size))
		}
	}
}
