package daemons

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// A daemon must count as running as soon as start returns, or the supervisor would start a second instance.
func TestDaemonCountsAsRunningRightAfterStart(t *testing.T) {
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skip("needs cgroup v2: ", err)
	}
	dir, err := os.MkdirTemp(root, "sauh-daemons-")
	if err != nil {
		t.Skip("needs a writable cgroup v2: ", err)
	}
	programs := t.TempDir()
	if err := os.WriteFile(filepath.Join(programs, "ceph-mgr"), []byte("#!/bin/sh\nexec sleep 100\n"),
		0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", programs+":"+os.Getenv("PATH"))
	g, d := cgroups{dir}, Daemon{"mgr", "test"}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := g.stop(ctx, d); err != nil {
			t.Error(err)
		}
		_ = os.Remove(filepath.Join("/var/log/ceph", d.Name()+".out"))
		if err := sys.Cgroup(dir).Remove(); err != nil {
			t.Error(err)
		}
	})
	for range 20 {
		if err := makeDirs("/run/ceph", "/var/log/ceph"); err != nil {
			t.Skip("needs Ceph: ", err)
		}
		if err := g.start(t.Context(), d); err != nil {
			t.Fatal(err)
		}
		if !g.running(t.Context(), d) {
			t.Fatal("the daemon does not count as running")
		}
		if err := g.stop(t.Context(), d); err != nil {
			t.Fatal(err)
		}
	}
}
