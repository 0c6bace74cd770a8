//go:build linux

package sys

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// CgroupMonitor polls the state of one cgroup, with two system calls per check. It is safe for concurrent use.
type CgroupMonitor struct {
	group Cgroup

	mu     sync.Mutex
	fd     int // of cgroup.events, -1 after Close; guarded by mu
	freeze int // of cgroup.freeze, likewise
}

// Monitor opens the cgroup, which must exist. The caller closes the result. It does not follow a later cgroup of the
// same name.
func (c Cgroup) Monitor() (*CgroupMonitor, error) {
	fd, err := unix.Open(filepath.Join(string(c), "cgroup.events"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("inspect cgroup %s: %w", c, err)
	}
	freeze, err := unix.Open(filepath.Join(string(c), "cgroup.freeze"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("inspect cgroup %s: %w", c, err)
	}
	return &CgroupMonitor{group: c, fd: fd, freeze: freeze}, nil
}

// Awake reports whether the group has a process and is neither frozen nor being frozen. The latter matters because a
// group with kernel threads never reports that it is frozen. An error means that the state is unknown, or that the
// group is gone.
func (l *CgroupMonitor) Awake() (bool, error) {
	var buf [256]byte
	l.mu.Lock()
	defer l.mu.Unlock()
	n, err := unix.Pread(l.freeze, buf[:], 0)
	if err == nil && bytes.HasPrefix(buf[:n], []byte("1")) {
		return false, nil
	}
	if err == nil {
		n, err = unix.Pread(l.fd, buf[:], 0)
	}
	if err != nil {
		return false, fmt.Errorf("inspect cgroup %s: %w", l.group, err)
	}
	return bytes.Contains(buf[:n], []byte("populated 1\n")) && bytes.Contains(buf[:n], []byte("frozen 0\n")), nil
}

// Close is idempotent.
func (l *CgroupMonitor) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fd >= 0 {
		_ = unix.Close(l.fd)
		_ = unix.Close(l.freeze)
		l.fd, l.freeze = -1, -1
	}
}
