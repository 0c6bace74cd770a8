//go:build room

package labtest

import (
	"strings"
	"testing"
)

// All guests leave a storage while they run and write, whichever node they are on, and the storage can be forgotten afterwards.
func TestAllDisksLeaveAStorageWhileTheirGuestsWrite(t *testing.T) {
	r := open(t)
	for _, name := range []string{"old", "new"} {
		r.Shell("n1", "mkdir -p /srv/nas/"+name)
		r.Must("n1", "storage add dir "+name+" --path /srv/nas/"+name+" --shared --late-writes no")
	}
	g, h := r.Guest(171).On("n1"), r.Guest(172).On("n2")
	for _, id := range []string{"171", "172"} {
		r.Must("n1", "vm disk move "+id+" virtio0 --delete --storage old")
	}
	boot := []string{g.MustAnswer(patience).BootID, h.MustAnswer(patience).BootID}
	l, k := g.Ledger(), h.Ledger()
	if said := r.Must("n3", "storage migrate old new").out; strings.Count(said, " moved to new ") != 2 {
		t.Errorf("it says\n%s", said)
	}
	l.MustGoOn(patience)
	k.MustGoOn(patience)
	r.Must("n1", "storage remove old")
	if now := []string{g.MustAnswer(patience).BootID, h.MustAnswer(patience).BootID}; now[0] != boot[0] || now[1] != boot[1] {
		t.Error("a guest booted again")
	}
	l.MustBeWhole()
	k.MustBeWhole()
}
