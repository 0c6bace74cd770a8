package agenttest

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// eventLog records the steps of a guest start, in order.
type eventLog struct {
	mu    sync.Mutex
	lines []string
	qemu  string // a file that exists once QEMU has run
}

func (d *eventLog) Record(line string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, err := os.Stat(d.qemu); err == nil && !slices.Contains(d.lines, "qemu") {
		d.lines = append(d.lines, "qemu")
	}
	if line != "" {
		d.lines = append(d.lines, line)
	}
}

// Take returns the lines and clears the log.
func (d *eventLog) Take() []string {
	d.Record("")
	d.mu.Lock()
	defer d.mu.Unlock()
	lines := d.lines
	d.lines = nil
	_ = os.Remove(d.qemu)
	return lines
}

// NewStartNode returns a node with one guest, a fake guard (self-fencing daemon) that logs its requests, and a fake
// QEMU; see [ExitingQEMU].
func NewStartNode(t *testing.T) (*Node, *fakeGuard, *eventLog) {
	t.Helper()
	n := NewNode(t)
	d := &eventLog{qemu: ExitingQEMU(t)}
	g := n.StartGuard()
	g.SetHandler(func(c GuardCall) error {
		if c.Op != "status" {
			d.Record("guard " + c.Op)
		}
		if c.Op == "protect" { // only the guard creates an HA-managed guest's cgroup
			return os.MkdirAll(c.Group.Cgroup, 0o700)
		}
		return nil
	})
	n.Store.OnTxn(func(tx store.Txn) error {
		for _, op := range tx.Then {
			d.Record("write " + op.Key)
		}
		return nil
	})
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	return n, g, d
}

// ExitingQEMU puts a fake QEMU on PATH that supports one machine type and exits at once. It creates the returned file
// when it is asked to run a guest.
func ExitingQEMU(t *testing.T) (ran string) {
	t.Helper()
	bin := t.TempDir()
	// QEMU runs as an unprivileged user
	testutil.Must(t, errors.Join(os.Chmod(filepath.Dir(bin), 0o711), os.Chmod(bin, 0o777)))
	ran = filepath.Join(bin, "was-run")
	program := "#!/bin/sh\nif [ \"$1\" = -machine ] && [ \"$2\" = help ]; then echo 'pc  PC (alias of " +
		"pc-i440fx-10.0)'; echo 'pc-i440fx-10.0  PC'; exit 0; fi\n" +
		"if [ \"$1\" = --version ]; then echo 'QEMU emulator version 10.0.13'; exit 0; fi\n" +
		"echo run >" + ran + "\ncat " + bin + "/says >&2\nexit 1\n"
	testutil.Must(t, os.WriteFile(filepath.Join(bin, qemu.Binary), []byte(program), 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(bin, "says"), []byte("qemu-system-x86_64: out of luck\n"), 0o644))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	return ran
}

func (n *Node) Start(id model.VMID) error {
	n.T.Helper()
	return n.Member.Starter.Start(n.T.Context(), lifecycle.Request{ID: id, Log: n.T.Logf})
}

func (n *Node) Allocate(name string, id model.VMID) string {
	n.T.Helper()
	drv, err := n.Member.Storages.Driver(name)
	testutil.Must(n.T, err)
	v, err := drv.Allocate(n.T.Context(), storage.Allocation{VMID: id, Size: 1 << 20})
	testutil.Must(n.T, err)
	return v.ID
}

// RealGuard runs a guard in this process over a cgroup tree of its own.
func (n *Node) RealGuard() *guard.Client {
	t := n.T
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skip("needs cgroup v2:", err)
	}
	dir, err := os.MkdirTemp(root, "sauh-agent-test-")
	if err != nil {
		t.Skip("needs a writable cgroup v2:", err)
	}
	n.Paths.CgroupRoot, n.Member.Starter.Paths.CgroupRoot, n.Member.Processes.Paths.CgroupRoot = dir, dir, dir
	n.Member.Protector.Paths, n.Member.Runtime.Paths, n.Member.MigrationTarget.Paths, n.Member.Metrics.Paths, n.Member.Load.Paths = n.Paths,
		n.Paths, n.Paths, n.Paths, n.Paths
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	cfg := guard.Config{
		Socket: n.Paths.GuardSocket(), Watchdog: guard.NoWatchdog, CgroupRoot: dir, Params: testLease(),
		Log:   n.Agent.Log,
		Reset: func() error { t.Error("the guard resets the machine"); return nil },
	}
	go func() { ended <- guard.Run(ctx, cfg) }()
	var c *guard.Client
	testutil.Eventually(t, "the guard answers", func() bool {
		c, err = guard.Dial(t.Context(), cfg.Socket)
		return err == nil
	})
	t.Cleanup(func() {
		n.Close()
		within, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := c.Fence(within, math.MaxUint64); err != nil {
			t.Error(err)
		}
		stop()
		testutil.Must(t, <-ended)
		g := sys.Cgroup(dir)
		if err := errors.Join(g.Kill(), g.WaitEmpty(within), g.Remove()); err != nil {
			t.Error(err)
		}
	})
	return c
}
