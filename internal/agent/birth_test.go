package agent

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

func (n *node) addPool(name string) {
	n.t.Helper()
	must(n.t, n.m.roles.Access.ChangeBook(n.t.Context(), func(b *access.Book) error { return b.AddPool(name, "") }))
}

func (n *node) poolOf(id model.VMID) string {
	n.t.Helper()
	book, err := n.m.roles.Access.Book()
	must(n.t, err)
	return book.PoolOf(id)
}

func TestGuestsThatAreMadeAtOnceAllGetIntoTheirPool(t *testing.T) {
	n := newNode(t)
	n.addPool("shop")
	var all sync.WaitGroup
	for id := model.VMID(100); id < 120; id++ {
		all.Go(func() {
			if err := n.run(n.m.roles.Guests.Create(t.Context(), api.CreateGuestRequest{VMID: id, Pool: "shop"})); err != nil {
				t.Errorf("guest %s: %v", id, err)
			}
		})
	}
	all.Wait()
	n.follow()
	for id := model.VMID(100); id < 120; id++ {
		if got := n.poolOf(id); got != "shop" {
			t.Errorf("guest %s is in %q", id, got)
		}
	}
}

func TestAGuestWhosePoolHasGoneIsNotMade(t *testing.T) {
	n := newNode(t)
	n.storage("nas", "")
	err := n.run(n.m.roles.Guests.Create(t.Context(), api.CreateGuestRequest{VMID: 100, Pool: "gone", Params: map[string]string{"scsi0": "nas:1"}}))
	if err == nil || !strings.Contains(err.Error(), "pool 'gone' does not exist") {
		t.Errorf("got %v", err)
	}
	n.follow()
	guests, err := n.m.roles.Guests.List(t.Context())
	if left := n.volumes("nas"); len(left) > 0 || len(guests) > 0 || err != nil {
		t.Errorf("left: %v %v %v", left, guests, err)
	}
}

func TestACloneGetsIntoItsPoolAndOutOfItWhenItFails(t *testing.T) {
	needsQemuImg(t)
	n := newNode(t)
	n.storage("nas", "")
	n.addPool("shop")
	must(t, n.create(100, "scsi0", "nas:0.01"))
	must(t, n.run(n.m.roles.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 101, Pool: "shop"})))
	seen := ""
	n.st.onTxn(func(txn store.Txn) error {
		if n.follow(); n.poolOf(102) != "" { // it is there: now its disks fail
			seen = n.poolOf(102)
			if len(txn.Then) == 1 {
				return errors.New("the disk is not noted")
			}
		}
		return nil
	})
	if err := n.run(n.m.roles.Disks.Clone(context.WithoutCancel(t.Context()), 100, api.CloneRequest{NewID: 102, Pool: "shop"})); err == nil || seen != "shop" {
		t.Errorf("it was in %q, and ended with %v", seen, err)
	}
	n.st.onTxn(nil)
	n.follow()
	if got := []string{n.poolOf(101), n.poolOf(102)}; got[0] != "shop" || got[1] != "" {
		t.Errorf("the clone is in %q, the one that failed in %q", got[0], got[1])
	}
}
