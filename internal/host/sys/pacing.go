//go:build linux

package sys

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"os"

	"golang.org/x/sys/unix"
)

// PacedConnections are TCP connections of another process whose sending rate the kernel limits. They stay open until
// Release, even if the process closes them.
type PacedConnections []int

// minBacklog is the least unsent data that a paced connection may hold: one segmentation offload packet.
const minBacklog = 64 << 10

// PaceConnections limits each of a process's connections to peer to rate bytes per second. It requires ptrace
// permission. Multipath TCP does not support it.
func PaceConnections(pid int, peer netip.AddrPort, rate int64) (paced PacedConnections, err error) {
	p, err := OpenPidFD(pid)
	if err != nil {
		return nil, err
	}
	defer p.Close() //nolint:errcheck // it only refers to the process
	err = p.eachConnection(pid, func(fd int, to netip.AddrPort) error {
		if to != peer {
			return nil
		}
		kept, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err != nil {
			return os.NewSyscallError("fcntl", err)
		}
		paced = append(paced, kept)
		// Without a short backlog, the process would count megabytes as sent that are still in the socket's buffer.
		return setPacing(fd, uint64(rate), int(min(max(rate/10, minBacklog), math.MaxInt32)))
	})
	if err != nil {
		_ = paced.Release() // it fails for the same reason
		return nil, err
	}
	return paced, nil
}

// Release removes the limit, also for data that is already queued. Call it once.
func (c PacedConnections) Release() error {
	var errs []error
	for _, fd := range c {
		errs = append(errs, setPacing(fd, math.MaxUint64, 0), unix.Close(fd))
	}
	return errors.Join(errs...)
}

// setPacing sets a socket's rate and its limit of unsent bytes, 0 for the system's default.
func setPacing(fd int, rate uint64, backlog int) error {
	if err := unix.SetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, rate); err != nil {
		return fmt.Errorf("set the pacing rate: %w", err)
	}
	if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, backlog); err != nil {
		return fmt.Errorf("limit the unsent data: %w", err)
	}
	return nil
}
