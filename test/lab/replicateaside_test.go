//go:build room

package labtest

import (
	"cmp"
	"errors"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// The snapshots that a set-aside disk needs can be deleted by hand only together with that disk.
func TestOperationsThatASetAsideDiskBlocksNameIt(t *testing.T) {
	s := newSoak(t, testutil.Seed(t), []string{"zfs"})
	g := s.guests[0]
	blocked := func(line string) {
		t.Helper()
		if a := s.Sauh("n1", line); a.code != 1 || !strings.Contains(a.err, "sauh storage free tank:vm-108-lost-") {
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
