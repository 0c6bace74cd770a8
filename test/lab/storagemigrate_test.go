//go:build lab

package labtest

import (
	"strings"
	"testing"
)

// All disks of running guests on all nodes move off a storage, which can then be removed.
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
	boot := []string{g.MustRespond(waitTimeout).BootID, h.MustRespond(waitTimeout).BootID}
	l, k := g.StartWriteVerifier(), h.StartWriteVerifier()
	if reported := r.Must("n3", "storage migrate old new").out; strings.Count(reported, " moved to new ") != 2 {
		t.Errorf("got\n%s", reported)
	}
	l.MustProgress(waitTimeout)
	k.MustProgress(waitTimeout)
	r.Must("n1", "storage remove old")
	if now := []string{g.MustRespond(waitTimeout).BootID, h.MustRespond(waitTimeout).BootID}; now[0] != boot[0] ||
		now[1] != boot[1] {
		t.Error("a guest rebooted")
	}
	l.MustBeIntact()
	k.MustBeIntact()
}
