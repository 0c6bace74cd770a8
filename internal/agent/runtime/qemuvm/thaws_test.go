package qemuvm_test

import (
	"context"
	"encoding/json"
	"errors"
	"sync/atomic"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qga/qgatest"
)

// hungGuest runs guest 100 with a guest agent that counts its thaws. It calls freezing in a freeze, and hangs from
// then on.
func hungGuest(n *agenttest.Node, freezing func()) (inside *qgatest.Agent, thaws *atomic.Int32) {
	n.Put(model.GuestConfigKey("n1", 100), "agent: 1\n")
	n.FakeVM(true)
	inside, thaws = qgatest.Start(), new(atomic.Int32)
	n.T.Cleanup(inside.Close)
	inside.Handle("guest-fsfreeze-freeze", func(json.RawMessage) (any, error) {
		inside.SetUnresponsive(true)
		freezing()
		return 1, nil
	})
	inside.Handle("guest-fsfreeze-thaw", func(json.RawMessage) (any, error) { thaws.Add(1); return 1, nil })
	testutil.Must(n.T, inside.Listen(n.T.Context(), qemuvm.Of(n.Member.Processes.Get(100)).Spec().AgentSocket()))
	return inside, thaws
}

func TestAGuestWhoseFreezeWasCancelledIsUnlockedAndThawedLater(t *testing.T) {
	n := agenttest.NewNode(t)
	ctx, cancel := context.WithCancel(t.Context())
	inside, thaws := hungGuest(n, cancel)
	err := n.Member.DiskOps.Snapshot(ctx, 100, disks.SnapshotRequest{Name: "one"}, t.Logf)
	if lock := n.GuestConfig(100)["lock"]; !errors.Is(err, context.Canceled) || lock != "" || thaws.Load() != 0 {
		t.Fatalf("got %v, the lock %q and %d thaws", err, lock, thaws.Load())
	}
	inside.SetUnresponsive(false)
	// that of the node's restarted daemon, or of a migration's target
	later := qemuvm.NewThaws(n.Member.Thaws.ThawsDeps)
	n.Member.Routines.Go(func() { later.Run(n.Member.Ctx) })
	testutil.Eventually(t, "the guest is thawed", func() bool { return thaws.Load() > 0 && n.Get("thaw/100") == "" })
}

func TestAThawIsRetriedWithoutQuorumButNotDuringAnotherFreeze(t *testing.T) {
	n := agenttest.NewNode(t)
	_, thaws := hungGuest(n, func() {})
	p := testutil.Value(n.Member.DiskOps.Guests.Process(100))(t).(disks.Thawer)
	resume := p.SuspendThaws()
	n.Store.OnTxn(func(store.Txn) error { return store.ErrNoQuorum })
	p.ThawLater(t.Context())
	n.Store.OnTxn(nil)

	n.Put(model.GuestConfigKey("n1", 101), "agent: 1\n") // stopped
	n.Put(model.GuestConfigKey("n2", 102), "agent: 1\n")
	n.Put("thaw/102", "n1")
	n.Member.Routines.Go(func() { n.Member.Thaws.Run(n.Member.Ctx) })
	for range 2 { // the second deletion shows that a whole round has passed
		n.Put("thaw/101", "n1")
		testutil.Eventually(t, "the stopped guest's record is deleted", func() bool { return n.Get("thaw/101") == "" })
	}
	if thaws.Load() != 0 || n.Get("thaw/102") == "" {
		t.Errorf("%d thaws during a freeze; the record of another node's guest is %q", thaws.Load(), n.Get("thaw/102"))
	}
	resume()
	testutil.Eventually(t, "the guest is thawed", func() bool { return thaws.Load() > 0 })
}
