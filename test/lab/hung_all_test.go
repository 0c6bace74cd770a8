//go:build lab && breaks

package labtest

import (
	"flag"
	"testing"

	"sauh.dev/sauh/internal/core/model"
)

var hungRounds = flag.Int("rounds", 5, "how many times to hang the node with four guests")

func fourGuests() []model.VMID { return []model.VMID{151, 152, 153, 154} }

// Tests twenty recoveries of guests whose node hangs, on a shared directory: five rounds with four guests.
func TestHungOwnersOnADirectoryNeverWriteAgain(t *testing.T) {
	r := open(t)
	owner := ""
	for range *hungRounds {
		var guests []*guest
		owner, guests = r.colocate(owner, fourGuests()...)
		r.hang(owner, byLock, guests...)
	}
}

// The same on Ceph, where only the blocklist stops the old processes.
func TestHungOwnersOnCephNeverWriteAgain(t *testing.T) {
	r := open(t)
	r.startCeph()
	r.Must("n1", "ha fence set ceph blocklist storages=fast")
	r.AwaitFenceTests()
	for _, id := range fourGuests() {
		r.Guest(id).On("n1")
		r.Must("n1", "vm disk move "+id.String()+" virtio0 --delete --storage fast")
	}
	owner := ""
	for range *hungRounds {
		var guests []*guest
		owner, guests = r.colocate(owner, fourGuests()...)
		r.hang(owner, byBlocklist, guests...)
	}
	for _, id := range fourGuests() {
		r.Must("n1", "ha remove "+id.SID())
		r.Must("n1", "vm stop "+id.String())
		r.Must("n1", "vm destroy "+id.String())
	}
}

// colocate puts HA-managed guests on one node other than last.
func (r *testLab) colocate(last string, ids ...model.VMID) (owner string, all []*guest) {
	r.t.Helper()
	owner = r.otherThan(last, r.Cluster("n1").Manager)
	for _, id := range ids {
		all = append(all, r.Guest(id).On(owner))
	}
	for _, g := range all {
		g.WithHA()
	}
	return owner, all
}
