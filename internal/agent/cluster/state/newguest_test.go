package state_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func addPool(n *agenttest.Node, name string) {
	n.T.Helper()
	testutil.Must(n.T, n.Member.Backend.Access.UpdateAccessDB(n.T.Context(), func(b *access.Database) error {
		return b.AddPool(name, "")
	}))
}

func poolOf(n *agenttest.Node, id model.VMID) string {
	n.T.Helper()
	book, err := n.Member.Backend.Access.AccessDB()
	testutil.Must(n.T, err)
	return book.PoolOf(id)
}

func TestConcurrentlyCreatedGuestsAllJoinTheirPool(t *testing.T) {
	n := agenttest.NewNode(t)
	addPool(n, "shop")
	var all sync.WaitGroup
	for id := model.VMID(100); id < 120; id++ {
		all.Go(func() {
			if err := n.Run(
				n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{VMID: id, Pool: "shop"}),
			); err != nil {
				t.Errorf("guest %s: %v", id, err)
			}
		})
	}
	all.Wait()
	n.Sync()
	for id := model.VMID(100); id < 120; id++ {
		if got := poolOf(n, id); got != "shop" {
			t.Errorf("guest %s is in %q", id, got)
		}
	}
}

func TestGuestIsNotCreatedInADeletedPool(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	err := n.Run(n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{
		VMID: 100, Pool: "gone", Params: map[string]string{"scsi0": "nas:1"},
	}))
	if err == nil || !strings.Contains(err.Error(), "pool 'gone' does not exist") {
		t.Errorf("got %v", err)
	}
	n.Sync()
	guests, err := n.Member.Backend.Guests.List(t.Context())
	if left := n.Volumes("nas"); len(left) > 0 || len(guests) > 0 || err != nil {
		t.Errorf("left: %v %v %v", left, guests, err)
	}
}

func TestCloneJoinsItsPoolAndLeavesItOnFailure(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	addPool(n, "shop")
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.01"))
	testutil.Must(t, n.Run(n.Member.Backend.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 101, Pool: "shop"})))
	seen := ""
	n.Store.OnTxn(func(txn store.Txn) error {
		if n.Sync(); poolOf(n, 102) != "" { // the guest exists: now make its disks fail
			seen = poolOf(n, 102)
			if len(txn.Then) == 1 {
				return errors.New("the disk is not recorded")
			}
		}
		return nil
	})
	if err := n.Run(n.Member.Backend.Disks.Clone(context.WithoutCancel(t.Context()), 100, api.CloneRequest{
		NewID: 102, Pool: "shop",
	})); err == nil || seen != "shop" {
		t.Errorf("the clone was in pool %q, and ended with %v", seen, err)
	}
	n.Store.OnTxn(nil)
	n.Sync()
	if got := []string{poolOf(n, 101), poolOf(n, 102)}; got[0] != "shop" || got[1] != "" {
		t.Errorf("the clone is in %q, the one that failed in %q", got[0], got[1])
	}
}

// An agent updates its node's record a few seconds after it starts, which can coincide with a creation.
func TestAGuestIsCreatedAlthoughItsNodeRecordChanges(t *testing.T) {
	for record, want := range map[string]error{
		`{"name":"n1","id":1,"accel":"tcg"}`:  nil,
		`{"name":"n1","id":1,"leaving":true}`: model.ErrUnavailable,
	} {
		n := agenttest.NewNode(t)
		var once sync.Once
		n.Store.OnTxn(func(store.Txn) error {
			once.Do(func() { n.Put(model.NodePrefix+"n1", record) })
			return nil
		})
		err := n.Create(100)
		if created := n.Get(model.GuestConfigKey("n1", 100)) != ""; !errors.Is(err, want) || created != (want == nil) {
			t.Errorf("%s: created %t, error %v; want error %v", record, created, err, want)
		}
	}
}

func TestAGuestIsCreatedAlthoughItsFirstTransactionTimesOut(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Store.OnTxn(func(store.Txn) error {
		n.Store.OnTxn(nil)
		return store.ErrNoQuorum
	})
	testutil.Must(t, n.Create(100))
	testutil.Value(n.Member.Guests.Own(100))(t)
}
