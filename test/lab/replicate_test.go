//go:build lab

package labtest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// job is a replication job as n3 sees it.
func (r *testLab) job(id string) (api.Replication, error) {
	all, err := r.API("n3").Replications(r.ctx(waitTimeout))
	if err != nil {
		return api.Replication{}, err
	}
	for _, j := range all {
		if j.ID == id {
			return j, nil
		}
	}
	return api.Replication{}, model.Errorf(model.ErrNotFound, "there is no job %s", id)
}

// SyncedAfter waits until a job has a sync point later than the given one.
func (r *testLab) SyncedAfter(id string, at int64) (s model.ReplicationState) {
	r.t.Helper()
	r.Eventually("the replicas are newer", waitTimeout, func() error {
		j, err := r.job(id)
		if s = j.State; err == nil && s.Sync <= at {
			err = fmt.Errorf("%+v", s)
		}
		return err
	})
	r.t.Logf("%s: %d bytes in %.1f s", id, s.Bytes, s.Seconds)
	return s
}

// distantSchedule is a schedule that is not due during a test.
func distantSchedule() string { return time.Now().Add(12 * time.Hour).Format("15:04") }

// SyncNow runs one cycle of a job to its end. It fails while another operation has the guest locked.
func (r *testLab) SyncNow(node, id string) {
	r.t.Helper()
	r.Eventually("job "+id+" runs", waitTimeout, func() error { return r.asError(node, "replication run "+id) })
}

func TestMigrationToReplicaNodeReusesTheReplica(t *testing.T) {
	r := open(t)
	for _, node := range []string{"n1", "n2", "n3"} {
		r.startZFS(node)
	}
	r.Must("n1", "storage add zfspool tank --pool tank")
	g := r.Guest(146).On("n1")
	r.Must("n1", "vm disk move 146 virtio0 --delete --storage tank")
	r.Must("n1", "replication add 146 --to n2 --schedule */15")
	first := r.SyncedAfter("146-0", 0) // a new job does not wait for its schedule
	r.Must("n1", "replication add 146 --to n3 --schedule */15")
	other := r.SyncedAfter("146-1", 0)
	r.Refused("n1", "vm destroy 146", "running")
	l := g.StartWriteVerifier()
	for _, move := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
		g.Migrate(move[0], move[1], true)
		r.Eventually("the job has reversed", waitTimeout, func() error {
			j, err := r.job("146-0")
			if err == nil && (j.Source != move[1] || j.Target != move[0] || j.State.Sync == 0) {
				err = fmt.Errorf("%+v", j)
			}
			if j.State.Bytes*4 > first.Bytes {
				t.Errorf("the leftover replica was not reused: %d bytes were sent, and %d in the first sync",
					j.State.Bytes, first.Bytes)
			}
			return err
		})
		r.SyncNow(move[1], "146-1")
		if other = r.SyncedAfter("146-1", other.Sync); other.Source != move[1] || other.Target != "n3" {
			t.Errorf("the third node has %+v", other)
		}
	}
	l.MustBeIntact()
	r.Must("n1", "replication remove 146-1")

	r.Must("n1", "vm stop 146")
	g.Migrate("n1", "n2", false)
	for _, node := range []string{"n1", "n2"} {
		if datasets := strings.Fields(r.Shell(node, "zfs list -H -o name -r tank")); len(datasets) != 2 {
			t.Errorf("%s has %q", node, datasets)
		}
	}
	r.Must("n2", "vm start 146")
	g.MustRespond(waitTimeout)
	r.Must("n1", "replication remove 146-0")
	r.Must("n2", "vm stop 146")
	r.Must("n2", "vm destroy 146")
	r.Must("n1", "storage remove tank")
}
