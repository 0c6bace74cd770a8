package qemu

import (
	"context"
	"fmt"
	"os"
	"strconv"
)

// GiveDirectory passes QEMU an open directory that its user cannot reach by path, and returns the path under which QEMU
// can open files in it. The path is valid until RevokeDirectory is called with the same label. QEMU may also close the
// directory when no agent (Sauh's per-node service) is connected.
func (p *Process) GiveDirectory(ctx context.Context, dir *os.File, label string) (string, error) {
	given, err := p.passFile(ctx, dir, map[string]string{"opaque": label})
	if err != nil {
		return "", err
	}
	return "/proc/self/fd/" + strconv.Itoa(given.FD), nil
}

// RevokeDirectory closes all directories that were passed with label.
func (p *Process) RevokeDirectory(ctx context.Context, label string) error {
	var sets []struct {
		Set int `json:"fdset-id"`
		FDs []struct {
			Opaque string `json:"opaque"`
		} `json:"fds"`
	}
	if err := p.Execute(ctx, "query-fdsets", nil, &sets); err != nil {
		return err
	}
	for _, s := range sets {
		if len(s.FDs) == 1 && s.FDs[0].Opaque == label {
			if err := p.removeFDSet(ctx, s.Set); err != nil {
				return err
			}
		}
	}
	return nil
}

// GiveSocket passes QEMU a socket under a name that one later QMP command can use.
func (p *Process) GiveSocket(ctx context.Context, socket *os.File, name string) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	if err := conn.ExecuteWith(ctx, socket, "getfd", map[string]string{"fdname": name}, nil); err != nil {
		return fmt.Errorf("pass socket to guest %s: %w", p.vmid, p.explain(err))
	}
	return nil
}
