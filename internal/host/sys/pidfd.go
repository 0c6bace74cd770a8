//go:build linux

package sys

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

// PidFD refers to one process, which need not be a child. Unlike a PID, it can never come to refer to another process.
// The caller closes it.
type PidFD struct {
	file *os.File
	// ended keeps the result for Ended after Close.
	ended atomic.Bool
}

// OpenPidFD opens the process that currently has pid. If there is none, the error wraps os.ErrProcessDone.
func OpenPidFD(pid int) (*PidFD, error) {
	fd, err := unix.PidfdOpen(pid, unix.PIDFD_NONBLOCK)
	if errors.Is(err, unix.ESRCH) {
		return nil, fmt.Errorf("open process %d: %w", pid, os.ErrProcessDone)
	} else if err != nil {
		return nil, fmt.Errorf("open process %d: %w", pid, err)
	}
	return &PidFD{file: os.NewFile(uintptr(fd), fmt.Sprintf("pidfd of %d", pid))}, nil
}

// Wait blocks until the process has exited, without reaping it or occupying a thread. If p is closed, the error wraps
// os.ErrClosed.
func (p *PidFD) Wait() error {
	raw, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	// The descriptor becomes readable when the process exits. Polling it first makes spurious wakeups harmless.
	return raw.Read(func(fd uintptr) bool { return readable(int(fd)) })
}

// Ended reports whether the process is gone or a zombie.
// After Close, it reports whether it had ended by then.
func (p *PidFD) Ended() bool {
	if raw, err := p.file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { // it fails only after Close
			if readable(int(fd)) {
				p.ended.Store(true)
			}
		})
	}
	return p.ended.Load()
}

func readable(fd int) bool {
	fds := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}
	n, err := unix.Poll(fds, 0)
	return err == nil && n == 1
}

// Close closes the descriptor and interrupts a pending Wait.
func (p *PidFD) Close() error {
	p.Ended()
	return p.file.Close()
}
