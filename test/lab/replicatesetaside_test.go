//go:build lab

package labtest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// A failover to a replica sets the old node's diverged disk aside. The snapshots that such a disk needs can be deleted
// manually only together with the disk.
func TestOperationsThatASetAsideDiskBlocksNameIt(t *testing.T) {
	s := newSoak(t, testutil.Seed(t), []string{"zfs"})
	g := s.guests[0]
	blocked := func(line string) {
		t.Helper()
		a := s.Sauh("n1", line)
		named := func(disk setAsideDisk) bool { return strings.Contains(a.err, "`sauh "+disk.remedy()+"`") }
		if a.code != 1 || !slices.ContainsFunc(s.setAside, named) || !strings.Contains(a.err, "the only copy") {
			t.Errorf("want the set-aside disk as the reason, got %s", a)
		}
	}
	s.Must("n1", "vm snapshot 108 before")
	s.SyncNow("n1", g.jobID())
	node := s.failOver(g)
	s.recordSetAsideDisks(g)
	s.Must("n1", "vm migrate 108 --online --to "+node)
	s.await("the guest is back", s.recovered, s.guestsRun, s.replicasReady)

	blocked("vm rollback 108 before")
	testutil.Must(t, s.recovered())
	testutil.Must(t, s.guestsRun())
	disk := s.setAside[0]
	s.Must("n2", fmt.Sprintf("storage copy %s nas:150/vm-150-data.raw --node %s", disk.volume, node))
	if digest := s.Shell("n2", "sha256sum </srv/nas/images/150/vm-150-data.raw"); digest != disk.digest {
		t.Errorf("the copy of %s has the digest %s, want %s", disk.volume, digest, disk.digest)
	}
	s.Must("n2", "storage free nas:150/vm-150-data.raw")
	if a := s.Sauh("n3", "storage free "+disk.volume); a.code != 1 ||
		!strings.Contains(a.err, "content tank --node n3") {
		t.Errorf("on the wrong node: %s", a)
	}
	s.freeSetAsideDisks()
	s.Must("n1", "vm rollback 108 before --start")
	s.Must("n1", "vm snapshots delete 108 before")
	s.SyncNow("n1", g.jobID())
	s.await("the guest runs again", s.recovered, s.guestsRun, s.replicasReady)

	node = s.failOver(g)
	s.recordSetAsideDisks(g)
	s.Must("n1", "vm migrate 108 --online --to "+node)
	s.await("the guest is back", s.recovered, s.guestsRun, s.replicasReady)
	s.Must("n1", "ha remove vm:108")
	s.Must("n1", "vm stop 108")
	s.Must("n1", "replication remove "+g.jobID())
	s.await("the job is gone", func() error {
		if _, err := s.job(g.jobID()); !errors.Is(err, model.ErrNotFound) {
			return cmp.Or(err, errors.New("it is still listed"))
		}
		return nil
	})
	s.Must(node, "vm create 150")
	blocked("vm disk reassign 108 scsi1 150")
	blocked("vm template 108")
	s.mustKeepSetAsideDisks()
	for _, a := range s.setAside {
		s.Must("n1", a.remedy())
	}
	s.Must("n1", "vm disk reassign 108 scsi1 150")
	s.Must("n1", "vm template 108")
}

func TestReassigningAReplicatedDiskCopiesIt(t *testing.T) {
	s := newSoak(t, testutil.Seed(t), []string{"zfs"})
	g := s.guests[0]
	node := testutil.Value(g.Find())(t).Node
	digest := func(id model.VMID) string {
		volume, _, _ := strings.Cut(testutil.Value(s.config(id))(t)["scsi1"], ",")
		return s.digestOf(setAsideDisk{node: node, volume: volume})
	}
	s.Must("n1", "ha remove vm:108")
	s.Must("n1", "vm stop 108")
	s.Must(node, "vm create 150")
	want := digest(108)
	s.Must("n1", "vm disk reassign 108 scsi1 150")
	if got := digest(150); got != want {
		t.Errorf("the reassigned disk has the digest %s, want %s", got, want)
	}
	s.SyncNow("n1", g.jobID())
	if left := testutil.Value(s.leftovers())(t); !slices.Equal(left, []string{"guest 150"}) {
		t.Errorf("left over: %q", left)
	}
}
