//go:build linux

package sys

import (
	"bytes"
	"fmt"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// CgroupLook looks at one cgroup again and again, at the cost of two system calls. It is safe for concurrent use.
type CgroupLook struct {
	group Cgroup

	mu     sync.Mutex
	fd     int // of cgroup.events, -1 after Close; guarded by mu
	freeze int // of cgroup.freeze, likewise
}

// Look opens the group, which must be there. The caller closes what it returns; another group of the same name, made later, needs another.
func (c Cgroup) Look() (*CgroupLook, error) {
	fd, err := unix.Open(filepath.Join(string(c), "cgroup.events"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("inspect cgroup %s: %w", c, err)
	}
	freeze, err := unix.Open(filepath.Join(string(c), "cgroup.freeze"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		_ = unix.Close(fd)
		return nil, fmt.Errorf("inspect cgroup %s: %w", c, err)
	}
	return &CgroupLook{group: c, fd: fd, freeze: freeze}, nil
}

// Awake reports whether a process is in the group and it is neither frozen nor ordered to freeze: one with kernel
// threads never reports that it is frozen. An error means that nothing is known, or that the group is gone.
func (l *CgroupLook) Awake() (bool, error) {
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
func (l *CgroupLook) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fd >= 0 {
		_ = unix.Close(l.fd)
		_ = unix.Close(l.freeze)
		l.fd, l.freeze = -1, -1
	}
}
