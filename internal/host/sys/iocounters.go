//go:build linux

package sys

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// ProcessIO returns a counter that rises with the bytes that a process reads and writes, through files, devices or TCP.
// It counts some bytes more than once, and falls when a connection is closed.
func ProcessIO(pid int) (total int64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		switch name, value, _ := strings.Cut(strings.TrimSpace(line), ": "); name {
		case "rchar", "wchar", "read_bytes", "write_bytes":
			n, _ := strconv.ParseInt(value, 10, 64) // the kernel prints a number
			total += n
		}
	}
	p, err := OpenPidFD(pid)
	if err != nil {
		return 0, err
	}
	defer func() { _ = p.Close() }()
	// The counters above miss send(2) and recv(2). Without ptrace permission, the TCP counters are left out.
	_ = p.eachConnection(pid, func(fd int, _ netip.AddrPort) error {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			total += int64(info.Bytes_acked + info.Bytes_received)
		}
		return nil
	})
	return total, nil
}

// DeviceWrites returns how many bytes have been written to a block device, including ranges that were zeroed or
// discarded.
func DeviceWrites(device uint64) (int64, error) {
	const sectorsWritten, sectorsDiscarded, sectorSize = 6, 13, 512 // see the kernel's Documentation/block/stat.rst
	path := fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(device), unix.Minor(device))
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	fields := strings.Fields(string(text))
	if len(fields) <= sectorsDiscarded {
		return 0, fmt.Errorf("%s has only %d fields", path, len(fields))
	}
	written, err := strconv.ParseInt(fields[sectorsWritten], 10, 64)
	if err != nil {
		return 0, err
	}
	discarded, err := strconv.ParseInt(fields[sectorsDiscarded], 10, 64)
	return (written + discarded) * sectorSize, err
}
