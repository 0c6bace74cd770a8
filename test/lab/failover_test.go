//go:build lab

package labtest

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab/probe"
)

// awaitFailover waits until a guest has failed over to a replica and ok accepts the failover record.
func (r *testLab) awaitFailover(
	node string, g *guest, within time.Duration, ok func(api.Failover) bool,
) (f api.Failover) {
	r.t.Helper()
	r.Eventually(fmt.Sprintf("guest %d fails over", g.id), within, func() error {
		all, err := r.API(node).Failovers(r.ctx(waitTimeout))
		i := slices.IndexFunc(all, func(f api.Failover) bool { return f.Guest == g.id })
		if err != nil || i < 0 {
			return fmt.Errorf("%+v: %w", all, err)
		}
		if f = all[i]; f.Snapshot == "" || !ok(f) {
			return fmt.Errorf("%+v", f)
		}
		return nil
	})
	return f
}

// MustBeIntactUntil checks that the guest's ledger (the numbered write verification records on its disk) has every
// record acknowledged before the given time. It returns how many later records were lost, and the time that they span.
func (l *writeVerifier) MustBeIntactUntil(at time.Time) (lost int, span time.Duration) {
	t := l.g.r.t
	t.Helper()
	until := probe.Now() - time.Since(at)
	var all probe.History
	if err := all.ReadHistory(bytes.NewReader(l.out.text.Bytes())); err != nil {
		t.Fatal(err)
	}
	before := all
	before.Acks = slices.DeleteFunc(slices.Clone(all.Acks), func(a probe.LedgerLine) bool { return a.At > until })
	read := func(h probe.History) (v probe.Verdict) {
		l.g.r.Eventually("the ledger can be read", waitTimeout, func() error {
			return l.g.r.inNetwork(func() (err error) {
				v, err = probe.Verify(l.g.r.ctx(waitTimeout), l.g.ip, h)
				return err
			})
		})
		return v
	}
	if v := read(before); !v.OK() || v.Acknowledged == 0 {
		t.Errorf("records acknowledged before the sync point: %+v", v)
	}
	v := read(all)
	if v.Wrong != 0 || v.Duplicated != 0 || !v.Chain.OK() {
		t.Errorf("the guest has data from different sync points: %+v", v)
	}
	return v.Lost, all.Acks[len(all.Acks)-1].At - until
}

func TestReplicaFailoverLosesNoMoreThanReported(t *testing.T) {
	r := open(t)
	r.startZFS("n1")
	r.startZFS("n2")
	r.Must("n3", "storage add zfspool tank --pool tank --nodes n1,n2")
	g := r.Guest(147).On("n1")
	r.Must("n1", "vm disk move 147 virtio0 --delete --storage tank")
	r.Must("n3", "replication add 147 --to n2 --schedule "+distantSchedule())
	first := r.SyncedAfter("147-0", 0)
	g.WithHA()
	l := g.StartWriteVerifier()
	r.SyncNow("n3", "147-0")
	r.Throughout(2*time.Second, "the guest writes data that will be lost", nil)
	l.MustProgress(waitTimeout)

	poweredOff := r.PowerOff("n1")
	_, _ = l.running.Stop()
	f := r.awaitFailover("n3", g, waitTimeout, func(api.Failover) bool { return true })
	g.MustBe("running", "n2", waitTimeout)
	took := time.Since(poweredOff)
	g.MustRespond(waitTimeout)
	responding := time.Since(poweredOff)
	lost, span := l.MustBeIntactUntil(snapsync.SnapshotTime(f.Snapshot))
	t.Logf("running %.1f s after the power loss, responding after %.1f s; %d of %d acknowledged records (the last "+
		"%.1f s) are lost; Sauh reports %.1f s",
		took.Seconds(), responding.Seconds(), lost, l.Acknowledged(), span.Seconds(), f.Lost)
	// The reported loss is an upper bound that cannot reach beyond the recovery itself.
	reported := time.Duration(f.Lost * float64(time.Second))
	if lost == 0 || span > reported || snapsync.SnapshotTime(f.Snapshot).Add(reported).After(poweredOff.Add(took)) {
		t.Errorf("lost %v, but Sauh reports %v", span, reported)
	}
	r.Record("loss overstated", reported-span)
	t.Log(r.Must("n3", "replication status").out)

	next := g.StartWriteVerifier()
	r.PowerOn("n1")
	r.startZFS("n1")
	f = r.awaitFailover("n3", g, waitTimeout, func(f api.Failover) bool { return f.Settled })
	if len(f.Kept) != 1 || f.Kept[0].Bytes <= 0 {
		t.Errorf("n1 keeps %+v", f.Kept)
	}
	r.AwaitReversed("147-0", "n2", "n1")
	reversed := r.SyncedAfter("147-0", 0)
	if reversed.Bytes*4 > first.Bytes {
		t.Errorf("the job sent %d bytes, and the full sync %d", reversed.Bytes, first.Bytes)
	}
	r.SyncNow("n3", "147-0")
	t.Log(r.Must("n3", "replication status").out)
	t.Log(r.Must("n3", "replication list").out)
	if content := r.Must("n3", "storage content tank --node n1").out; !strings.Contains(content, f.Kept[0].Volume) ||
		!strings.Contains(content, "tank:vm-147-disk-0") {
		t.Errorf("n1 has\n%s", content)
	}
	next.MustBeIntact()
	g.MustOnlyBeOn("n2")
}

// AwaitReversed waits until a job has replicated from the guest's new node to its previous one.
func (r *testLab) AwaitReversed(job, from, to string) {
	r.t.Helper()
	r.Eventually("replication has reversed", waitTimeout, func() error {
		j, err := r.job(job)
		if err == nil && (j.Source != from || j.Target != to || j.State.Source != from || j.State.Sync == 0) {
			err = fmt.Errorf("%+v", j)
		}
		return err
	})
}
