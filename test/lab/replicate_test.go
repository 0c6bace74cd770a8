//go:build room

package labtest

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// job is a replication job as n3 sees it.
func (r *room) job(id string) (api.Replication, error) {
	all, err := r.API("n3").Replications(r.ctx(patience))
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

// SyncedAfter waits for a cycle of a job that kept a later moment than the one given.
func (r *room) SyncedAfter(id string, moment int64) (s model.ReplicationState) {
	r.t.Helper()
	r.Eventually("the copies are newer", patience, func() error {
		j, err := r.job(id)
		if s = j.State; err == nil && s.Sync <= moment {
			err = fmt.Errorf("%+v", s)
		}
		return err
	})
	r.t.Logf("%s: %d bytes in %.1f s", id, s.Bytes, s.Seconds)
	return s
}

// notSoon is a schedule that is not due during a test.
func notSoon() string { return time.Now().Add(12 * time.Hour).Format("15:04") }

// SyncNow runs one cycle of a job to its end. It fails while another operation has the guest locked.
func (r *room) SyncNow(node, id string) {
	r.t.Helper()
	r.Eventually("job "+id+" runs", patience, func() error { return r.asError(node, "replication run "+id) })
}

// sumAt is the checksum of the volume as it was at a snapshot.
func (r *room) sumAt(node, volume, snapshot string) string {
	r.t.Helper()
	return r.Shell(node, fmt.Sprintf(`zfs clone tank/%s@%s tank/look && md5sum </tank/look/disk.raw
		for i in $(seq 1000); do zfs destroy tank/look 2>/dev/null && exit; sleep 0.1; done; exit 1`, volume, snapshot))
}

func TestAGuestsDiskIsReplicatedBySchedule(t *testing.T) {
	r := open(t)
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n1", "storage add zfspool tank --pool tank --nodes n1,n2")
	g := r.Guest(145).On("n1")
	l := g.Ledger()
	r.Refused("n1", "replication add 145 --to n2", "no local disks to replicate")
	r.Must("n1", "vm disk move 145 virtio0 --delete --storage tank")
	r.Refused("n1", "replication add 145 --to n3", "tank")
	if err := r.API("n3").AddReplication(r.ctx(patience), "145-0", map[string]string{"target": "n2", "schedule": "every 10s", "rate": "1"}); err != nil {
		t.Fatal(err)
	}

	r.Eventually("the first copy is on its way", patience, func() error {
		if there := r.Shell("n2", "zfs list -H -o name -r tank"); !strings.Contains(there, "/") {
			return errors.New(there)
		}
		return nil
	})
	r.Must("n3", "replication set 145-0 --rate 20") // for the next cycle: the slow one is to be interrupted
	r.Signal("n1", agentUnit, syscall.SIGKILL)
	if j, err := r.job("145-0"); err != nil || j.State.Sync != 0 {
		t.Fatalf("the first cycle ended before the agent did: %+v, %v", j, err)
	}
	first := r.SyncedAfter("145-0", 0)
	if float64(first.Bytes)/20e6 > first.Seconds {
		t.Errorf("%d bytes were sent in %.1f s, and 20 MB a second were allowed", first.Bytes, first.Seconds)
	}
	second := r.SyncedAfter("145-0", first.Sync)
	if second.Bytes*4 > first.Bytes {
		t.Errorf("the second cycle sent %d bytes, and the first %d", second.Bytes, first.Bytes)
	}

	r.Must("n1", "replication set 145-0 --schedule "+notSoon()) // a later cycle would remove the snapshot compared below
	r.Must("n1", "vm set 145 --set virtio1=tank:1")
	r.SyncNow("n2", "145-0")
	var newest []string
	r.Eventually("both disks have copies of one moment", patience, func() error {
		newest = strings.Fields(r.Shell("n2", "zfs list -H -t snapshot -o name -r tank | cut -d@ -f2"))
		if len(newest) != 2 || newest[0] != newest[1] {
			return fmt.Errorf("%q", newest)
		}
		return nil
	})
	const volume = "vm-145-disk-0"
	if here, there := r.sumAt("n1", volume, newest[0]), r.sumAt("n2", volume, newest[0]); here != there || here == "" {
		t.Errorf("at %s the disk is %s, and its copy %s", newest[0], here, there)
	}
	l.MustBeWhole()

	t.Log(r.Must("n2", "replication list").out)
	r.Must("n1", "replication remove 145-0")
	r.Eventually("the copies are gone", patience, func() error {
		if left := r.Must("n2", "storage content tank --node n2").out; strings.Contains(left, "vm-145") {
			return errors.New(left)
		}
		return nil
	})
	r.Must("n1", "vm stop 145")
	a := r.Sauh("n1", "vm destroy 145")
	left := strings.Contains(a.err, "could not be deleted") || strings.Contains(a.err, "cannot delete volume")
	if a.code != 0 && !left { // zfs-fuse never lets go of what a killed agent was sending
		t.Error(a)
	}
	r.Must("n1", "storage remove tank")
}

func TestAGuestThatMovesToItsCopyGoesOnWithThat(t *testing.T) {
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
	l := g.Ledger()
	for _, move := range [][2]string{{"n1", "n2"}, {"n2", "n1"}} {
		g.Migrate(move[0], move[1], true)
		r.Eventually("the job has turned round", patience, func() error {
			j, err := r.job("146-0")
			if err == nil && (j.Source != move[1] || j.Target != move[0] || j.State.Sync == 0) {
				err = fmt.Errorf("%+v", j)
			}
			if j.State.Bytes*4 > first.Bytes {
				t.Errorf("what was left behind was not used: %d bytes were sent, and %d at first", j.State.Bytes, first.Bytes)
			}
			return err
		})
		r.SyncNow(move[1], "146-1")
		if other = r.SyncedAfter("146-1", other.Sync); other.Source != move[1] || other.Target != "n3" {
			t.Errorf("the third node has %+v", other)
		}
	}
	l.MustBeWhole()
	r.Must("n1", "replication remove 146-1")

	r.Must("n1", "vm stop 146")
	g.Migrate("n1", "n2", false)
	for _, node := range []string{"n1", "n2"} {
		if there := strings.Fields(r.Shell(node, "zfs list -H -o name -r tank")); len(there) != 2 {
			t.Errorf("%s has %q", node, there)
		}
	}
	r.Must("n2", "vm start 146")
	g.MustAnswer(patience)
	r.Must("n1", "replication remove 146-0")
	r.Must("n2", "vm stop 146")
	r.Must("n2", "vm destroy 146")
	r.Must("n1", "storage remove tank")
}
