package snapsync_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// turned are the nodes with their roles changed: what kept the copies has the guest.
func (n *nodes) turned() *nodes {
	return &nodes{near: n.far, far: n.near, now: n.now}
}

func (n *nodes) failover(t *testing.T, volumes ...string) model.Failover {
	t.Helper()
	snapshot, err := n.keeper().Adopt(t.Context(), "100-0", volumes)
	if err != nil {
		t.Fatal(err)
	}
	return model.Failover{To: "n2", At: 1e9, Job: "100-0", Volumes: volumes, Snapshot: snapshot}
}

func (n *nodes) setAside(t *testing.T, f model.Failover, gone bool) ([]model.KeptDisk, error) {
	return n.turned().keeper().SetAside(t.Context(), f, gone, func(f string, a ...any) { n.log = append(n.log, fmt.Sprintf(f, a...)) })
}

func TestAGuestGoesOnFromTheNewestMomentOfWhichAllDisksHaveCopies(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	want := n.far.volumes["tank:a"].Marks[0].Snapshot
	n.breaks = "tank:b"
	if err := n.cycle(t, "tank:a", "tank:b"); err == nil || len(n.far.volumes["tank:a"].Marks) != 2 {
		t.Fatalf("the cycle did not break off between the disks: %v", err)
	}
	n.far.breaks = "tank:b" // the agent dies when one disk is promoted
	if _, err := n.keeper().Adopt(t.Context(), "100-0", []string{"tank:a", "tank:b"}); err == nil {
		t.Fatal("a disk that was not promoted was not noticed")
	}
	n.far.breaks = ""
	if f := n.failover(t, "tank:a", "tank:b"); f.Snapshot != want {
		t.Errorf("it goes on from %s, want %s", f.Snapshot, want)
	}
	for v, l := range n.far.volumes {
		if l.Replica || len(l.Marks) != 1 || l.Marks[0].Snapshot != want {
			t.Errorf("%s is %+v", v, l)
		}
	}
}

// A guest that was on its way here has written a part of its disk into the copy when its node is lost.
func TestAGuestDoesNotGoOnFromAHalfWrittenCopy(t *testing.T) {
	for _, back := range []bool{true, false} {
		n := newNodes()
		if err := n.cycle(t, "tank:a"); err != nil {
			t.Fatal(err)
		}
		if err := n.keeper().Own(t.Context(), "tank:a"); err != nil {
			t.Fatal(err)
		}
		n.far.written, n.far.forgets = map[string]bool{"tank:a": back}, !back // what cannot go back was not written
		n.failover(t, "tank:a")
		if l := n.far.volumes["tank:a"]; n.far.written["tank:a"] || l.Replica {
			t.Errorf("it is %+v, with what was written: %v", l, n.far.written)
		}
	}
}

func TestWhatWasWrittenIsNeverTakenForACopy(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	n.failover(t, "tank:a", "tank:b")
	if err := n.far.Snapshot(t.Context(), "tank:a", "rep_100-0_9999999999999"); err != nil {
		t.Fatal(err)
	}
	if _, err := n.keeper().Adopt(t.Context(), "100-0", []string{"tank:a", "tank:b"}); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a disk that was written went back: %v", err)
	}
	if _, err := n.keeper().Adopt(t.Context(), "100-1", []string{"tank:a"}); !errors.Is(err, model.ErrConflict) {
		t.Errorf("another job's copies were taken: %v", err)
	}
}

func TestWhatALostNodeHadIsSetAsideAndReplicationTurnsRound(t *testing.T) {
	n := newNodes()
	n.near.volumes = map[string]storage.Lineage{"tank:vm-100-disk-0": {}, "tank:vm-100-disk-1": {}}
	disks := []string{"tank:vm-100-disk-0", "tank:vm-100-disk-1"}
	if err := n.cycle(t, disks...); err != nil {
		t.Fatal(err)
	}
	f := n.failover(t, disks...)
	if err := n.turned().cycle(t, disks...); !errors.Is(err, model.ErrConflict) {
		t.Fatalf("the lost node's disks were taken for copies before they were set aside: %v", err)
	}
	had := n.near.volumes[disks[0]].Marks
	for range 2 { // it may be repeated
		kept, err := n.setAside(t, f, false)
		if err != nil || len(kept) != 2 || kept[0].Volume != "tank:vm-100-lost-1000000000-disk-0" || kept[0].Of != disks[0] || kept[0].Bytes <= 0 {
			t.Fatalf("kept %+v: %v", kept, err)
		}
		l := n.near.volumes[kept[0].Volume]
		if l.Replica || len(l.Marks) != 2 || l.Marks[0] != had[0] {
			t.Errorf("it is kept with %+v, and had %+v", l, had)
		}
	}
	back := n.turned()
	if err := back.cycle(t, disks...); err != nil || back.full() != 0 {
		t.Fatalf("%v: %q", err, back.log)
	}
	if len(n.near.volumes) != 4 {
		t.Errorf("the lost node has %v", n.near.volumes)
	}
	for _, v := range disks {
		if here, there := n.near.volumes[v], n.far.volumes[v]; !here.Replica || !slices.Equal(here.Marks, there.Marks) {
			t.Errorf("%s is %+v, and its copy %+v", v, there, here)
		}
	}
}

func TestSetAsideDisksAreFoundByTheirNames(t *testing.T) {
	n := newNodes()
	const kept = "tank:100/vm-100-lost-1797614302-disk-0.qcow2"
	n.far.volumes = map[string]storage.Lineage{kept: {}, "tank:vm-100-disk-0": {}, "tank:vm-100-lost-and-found": {}}
	if got := n.keeper().SetAsideVolumes(t.Context()); len(got) != 1 || got[0].ID != kept {
		t.Errorf("got %v, want %s", got, kept)
	}
}

// The id of a clone that shares a template's data begins with that of the template's disk.
func TestACloneIsSetAsideUnderANameOfItsOwn(t *testing.T) {
	for disk, want := range map[string]string{
		"tank:100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2": "tank:100/base-100-disk-0.raw/101/vm-101-lost-1000000000-disk-0.qcow2",
		"tank:base-100-disk-0/vm-101-disk-0":                   "tank:base-100-disk-0/vm-101-lost-1000000000-disk-0",
		"tank:101/vm-101-disk-0.raw":                           "tank:101/vm-101-lost-1000000000-disk-0.raw",
	} {
		n := newNodes()
		n.near.volumes = map[string]storage.Lineage{disk: {}}
		kept, err := n.setAside(t, model.Failover{At: 1e9, Volumes: []string{disk}, Snapshot: "rep_101-0_1"}, false)
		if err != nil || len(kept) != 1 || kept[0].Volume != want {
			t.Errorf("%s is kept as %+v, want %s: %v", disk, kept, want, err)
		}
	}
}

// A pool that is just being imported is there before its volumes are.
func TestADiskThatIsNotThereIsWaitedFor(t *testing.T) {
	n := newNodes()
	f := model.Failover{At: 1e9, Volumes: []string{"tank:vm-100-disk-0"}, Snapshot: "rep_100-0_1"}
	if _, err := n.setAside(t, f, false); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a disk that may still come was given up: %v", err)
	}
	if kept, err := n.setAside(t, f, true); err != nil || len(kept) != 0 || !strings.Contains(strings.Join(n.log, ""), "no longer exists on this node") {
		t.Errorf("%v, %v: %q", kept, err, n.log)
	}
}

func TestWhatIsLostAtMostIsCountedByTheLostNodesOwnClock(t *testing.T) {
	now := time.Unix(1e9, 0)
	jobs, err := pveconf.ParseReplications([]byte("local: 100-0\n\ttarget n2\n\tmax-loss 30\n"))
	if err != nil {
		t.Fatal(err)
	}
	second := uint64(1e6)
	synced := model.ReplicationState{Source: "n1", Sync: 1e9 - 100, BootID: "b", Clock: 50 * second}
	for name, tt := range map[string]struct {
		live model.Live
		want time.Duration
	}{
		"it was cut off soon after":     {model.Live{BootID: "b", Seq: 58 * second}, 9500 * time.Millisecond},
		"it ended before it could tell": {model.Live{BootID: "b", Seq: 49 * second}, 500 * time.Millisecond},
		"it was booted since":           {model.Live{BootID: "c", Online: 1e9 - 60, Seq: 20 * second}, time.Minute + 2500*time.Millisecond},
		"its agent started long after the boot": {
			model.Live{BootID: "c", Online: 1e9 - 60, OnlineSeq: 7200 * second, Seq: 7220 * second}, time.Minute + 2500*time.Millisecond,
		},
		"it is still running after a reboot": { // the lag that `sauh replication list` shows
			model.Live{BootID: "c", Online: 1e9 - 60, OnlineSeq: 7200 * second, Seq: 7260 * second}, 101500 * time.Millisecond,
		},
		"its wall clock is ahead":       {model.Live{BootID: "c", Online: 1e9 + 60, Seq: 20 * second}, 101500 * time.Millisecond},
		"its wall clock was ahead then": {model.Live{BootID: "c", Online: 1e9 - 4000, Seq: 3600 * second}, time.Hour + 1500*time.Millisecond},
	} {
		if got := snapsync.CopyOf(jobs[0], synced, tt.live, now); got.Lost != tt.want || got.Bound != 30*time.Second {
			t.Errorf("%s: %v of %v are lost, want %v", name, got.Lost, got.Bound, tt.want)
		}
	}
}

func TestCopiesStandInForAGuestsDisksOnlyIfTheyAreItsOwn(t *testing.T) {
	job := pveconf.Replication{ID: "100-0", Target: "n2"}
	synced := model.ReplicationState{Source: "n1", Target: "n2", Sync: 1, Volumes: []string{"tank:a"}, Keys: []string{"scsi0"}}
	gone, changed := job, job
	gone.Remove, changed.Target = pveconf.RemoveFull, "n3"
	for _, tt := range []struct {
		job   pveconf.Replication
		state model.ReplicationState
		node  string
		disks string
		want  string
	}{
		{job, synced, "n1", "scsi0: tank:a", ""},
		{job, synced, "n1", "scsi0: tank:a\nscsi1: tank:b", "no replica of tank:b"},
		{job, synced, "n1", "scsi1: tank:a", "the replica of tank:a was created when it was attached as scsi0, not scsi1"},
		{job, synced, "n3", "scsi0: tank:a", "from when node n1 owned the guest"},
		{job, synced, "n2", "scsi0: tank:a", "is paused"},
		{job, model.ReplicationState{}, "n1", "scsi0: tank:a", "no sync has completed"},
		{gone, synced, "n1", "scsi0: tank:a", "removed"},
		{changed, synced, "n1", "scsi0: tank:a", "on node n2 and not yet on n3"},
	} {
		conf, err := pveconf.ParseGuest([]byte(tt.disks))
		if err != nil {
			t.Fatal(err)
		}
		if got := snapsync.Missing(tt.job, tt.state, tt.node, conf.Disks()); (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
			t.Errorf("%q, want %q", got, tt.want)
		}
	}
}
