//go:build linux

package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// BreakConnections shuts down a process's TCP connections to any of peers, and returns their number. It works even if
// the process is unresponsive. It requires ptrace permission. pid must be the ID of the process that p refers to.
func (p *PidFD) BreakConnections(pid int, peers []netip.AddrPort) (broken int, err error) {
	err = p.eachConnection(pid, func(fd int, peer netip.AddrPort) error {
		if !slices.Contains(peers, peer) {
			return nil
		}
		if err := unix.Shutdown(fd, unix.SHUT_RDWR); err != nil && !errors.Is(err, unix.ENOTCONN) {
			return err
		}
		broken++
		return nil
	})
	return broken, err
}

// DiscardUnsentOnExit makes the kernel discard the unacknowledged data of a process's TCP connections when that process
// exits. Otherwise the kernel retransmits it for minutes, and it can arrive after a network outage has ended. The
// permission and pid are as for BreakConnections. It may have no effect on a process that has begun to exit, and
// reports no error then.
func (p *PidFD) DiscardUnsentOnExit(pid int) error {
	return p.eachConnection(pid, func(fd int, _ netip.AddrPort) error {
		return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
}

// eachConnection calls do with a local duplicate of each of the process's connected IP sockets.
func (p *PidFD) eachConnection(pid int, do func(fd int, peer netip.AddrPort) error) error {
	dir := fmt.Sprintf("/proc/%d/fd", pid)
	entries, err := os.ReadDir(dir)
	if deniedBecauseExiting(pid, err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("list connections of process %d: %w", pid, err)
	}
	raw, err := p.file.SyscallConn()
	if err != nil {
		return err
	}
	var errs []error
	for _, e := range entries {
		name, err := os.Readlink(dir + "/" + e.Name())
		number, bad := strconv.Atoi(e.Name())
		if errors.Is(err, fs.ErrPermission) {
			errs = append(errs, err)
			break // the same holds for the others
		}
		if errors.Is(err, fs.ErrNotExist) || bad != nil || !strings.HasPrefix(name, "socket:") {
			continue // closed meanwhile, or not a socket
		}
		var failed error
		closed := raw.Control(func(fd uintptr) { failed = withConnection(int(fd), number, do) })
		errs = append(errs, closed, failed)
	}
	if err := errors.Join(errs...); err != nil && !deniedBecauseExiting(pid, err) {
		return fmt.Errorf("modify connections of process %d: %w", pid, err)
	}
	return nil
}

// deniedBecauseExiting reports whether err is a permission error for a process that has begun to exit. The kernel then
// makes root the owner of its entries in /proc, well before its pidfd reports the exit. Root cannot reach its sockets
// either.
func deniedBecauseExiting(pid int, err error) bool {
	return errors.Is(err, fs.ErrPermission) && exiting(pid)
}

// withConnection calls do with a duplicate of a process's descriptor, if that is a connected IP socket.
func withConnection(pidfd, number int, do func(fd int, peer netip.AddrPort) error) error {
	fd, err := unix.PidfdGetfd(pidfd, number, 0)
	if errors.Is(err, unix.EBADF) || errors.Is(err, unix.ESRCH) {
		return nil // closed meanwhile, or the process is exiting
	} else if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	name, err := unix.Getpeername(fd)
	if err != nil {
		return nil //nolint:nilerr // it has no peer: it is listening or closed
	}
	switch a := name.(type) {
	case *unix.SockaddrInet4:
		return do(fd, netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port)))
	case *unix.SockaddrInet6:
		return do(fd, netip.AddrPortFrom(netip.AddrFrom16(a.Addr).Unmap(), uint16(a.Port)))
	}
	return nil
}
