package recovery_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

func TestMain(m *testing.M) { agenttest.Main(m) }

// nodeOn returns a node whose storage nas is dir. It belongs to the generation g; each cluster recovery starts a new
// generation.
func nodeOn(t *testing.T, dir string, g generation.Generation) *agenttest.Node {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+dir+"\n\tcontent images\n\tshared 1\n")
	if g.Number != 0 {
		n.Put(generation.Key, string(state.MustJSON(g)))
	}
	n.Sync()
	return n
}

func admit(ctx context.Context, t *testing.T, n *agenttest.Node, w *recovery.Watcher, logf func(string, ...any)) error {
	conf := testutil.Value(pveconf.ParseGuest([]byte("virtio0: nas:100/vm-100-disk-0.raw\n")))(t)
	return w.Admit(ctx, conf, testutil.Value(n.Member.Storages.Cached())(t), nil, logf)
}

func TestRecoveredClusterDelaysStartsAndOldGenerationCannotStart(t *testing.T) {
	dir, g := t.TempDir(), generation.Generation{Number: 5, Node: "n1"}
	old, recovered := nodeOn(t, dir, generation.Generation{}), nodeOn(t, dir, g)
	recovered.Member.Generation.Cluster = old.Member.Cluster
	agenttest.ExitingQEMU(t)
	testutil.Must(t, admit(t.Context(), t, old, old.Member.Generation, t.Logf))

	waiting, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := admit(waiting, t, recovered, recovered.Member.Generation, func(string, ...any) { cancel() })
	if err == nil || !strings.Contains(err.Error(), "still reserved") {
		t.Errorf("a start right after the claim: %v", err)
	}

	old.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/vm-100-disk-0.raw\n")
	testutil.Must(t, sys.WriteFile(filepath.Join(dir, "images/100/vm-100-disk-0.raw"), make([]byte, 4096)))
	if err := old.Start(100); err == nil || !strings.Contains(err.Error(), "was recovered on node n1") {
		t.Errorf("a start in the old generation: %v", err)
	}
	if by := old.Member.Generation.Successor(); by == nil || by.Number != g.Number {
		t.Errorf("the old generation's successor is %v", by)
	}

	deps := recovered.Member.Generation.WatcherDeps
	deps.Profile.Lease = 10 * time.Millisecond
	testutil.Must(t, admit(t.Context(), t, recovered, recovery.NewWatcher(deps), t.Logf))
	// With the hour-long lease, this returns only because the generation's marker on the storage says that the wait is
	// over.
	testutil.Must(t, admit(t.Context(), t, recovered, recovered.Member.Generation, t.Logf))

	testutil.Must(t, os.RemoveAll(dir))
	if err := admit(t.Context(), t, recovered, recovered.Member.Generation,
		t.Logf); !errors.Is(err, model.ErrUnavailable) {
		t.Errorf("a start on a storage whose markers cannot be read: %v", err)
	}
}

func TestFrozenGuestsResumeOnlyIfNoLostNodeCanHaveRunThem(t *testing.T) {
	g := generation.Generation{Number: 5, Node: "n1"}
	for name, c := range map[string]struct {
		fault     func(n *agenttest.Node, dir string) error
		epoch     uint64
		wantsKill bool
	}{
		"no takeover": {func(*agenttest.Node, string) error { return nil }, 7, false},
		"fenced": {func(n *agenttest.Node, dir string) error {
			return sys.WriteFile(filepath.Join(dir, ".sauh/fence", n.Member.Protector.MarkerName("n1")),
				lease.FormatFenceMarker(8))
		}, g.FirstEpoch(), false},
		"storage missing": {func(_ *agenttest.Node, dir string) error { return os.RemoveAll(dir) }, 7, true},
		"migrating": {func(n *agenttest.Node, _ string) error {
			n.Put(model.IntentPrefix+"100", "{}")
			return nil
		}, 7, true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := nodeOn(t, dir, g)
			n.Put(model.LivePrefix+"n1", `{"epoch":7}`)
			n.Put(model.GuestConfigKey("n1", 100), "virtio0: nas:100/vm-100-disk-0.raw\n")
			n.FakeCgroup("100", "cgroup.events", "populated 1\nfrozen 1\n")
			kill := n.FakeCgroup("100", "cgroup.kill", "")
			testutil.Must(t, c.fault(n, dir))
			n.Sync()
			guardState := recovery.GuardState{Epoch: 7, Protects: func(model.VMID) bool { return true }}
			testutil.Must(t, n.Member.Generation.TakeOver(t.Context(), new(recovery.Pending), guardState, t.Logf))
			killed := len(testutil.Value(os.ReadFile(kill))(t)) > 0
			if epoch := n.Live().Epoch; epoch != c.epoch || killed != c.wantsKill {
				t.Errorf("the epoch is %d and killed is %v, want %d and %v", epoch, killed, c.epoch, c.wantsKill)
			}
		})
	}
}
