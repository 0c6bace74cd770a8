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

// reversed returns the nodes with their roles swapped.
func (n *nodes) reversed() *nodes {
	return &nodes{local: n.remote, remote: n.local, now: n.now}
}

func (n *nodes) failover(t *testing.T, volumes ...string) model.Failover {
	t.Helper()
	snapshot, err := n.receiver().Adopt(t.Context(), "100-0", volumes)
	if err != nil {
		t.Fatal(err)
	}
	return model.Failover{To: "n2", At: 1e9, Job: "100-0", Volumes: volumes, Snapshot: snapshot}
}

func (n *nodes) setAside(t *testing.T, f model.Failover, gone bool) ([]model.KeptDisk, error) {
	return n.reversed().receiver().SetAside(t.Context(), f, gone, func(f string, a ...any) {
		n.log = append(n.log, fmt.Sprintf(f, a...))
	})
}

func TestFailoverUsesTheNewestCommonSnapshot(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	want := n.remote.volumes["tank:a"].Marks[0].Snapshot
	n.failAt = "tank:b"
	if err := n.cycle(t, "tank:a", "tank:b"); err == nil || len(n.remote.volumes["tank:a"].Marks) != 2 {
		t.Fatalf("the cycle was not interrupted between the disks: %v", err)
	}
	n.remote.failAt = "tank:b" // the node's agent crashes after it has promoted one disk
	if _, err := n.receiver().Adopt(t.Context(), "100-0", []string{"tank:a", "tank:b"}); err == nil {
		t.Fatal("a disk that was not promoted was not noticed")
	}
	n.remote.failAt = ""
	if f := n.failover(t, "tank:a", "tank:b"); f.Snapshot != want {
		t.Errorf("adopted %s, want %s", f.Snapshot, want)
	}
	for v, l := range n.remote.volumes {
		if l.Replica || len(l.Marks) != 1 || l.Marks[0].Snapshot != want {
			t.Errorf("%s is %+v", v, l)
		}
	}
}

// The guest's node fails during a migration, which has already written to the replica.
func TestFailoverDoesNotUseAPartlyWrittenReplica(t *testing.T) {
	for _, back := range []bool{true, false} {
		n := newNodes()
		if err := n.cycle(t, "tank:a"); err != nil {
			t.Fatal(err)
		}
		if err := n.receiver().Promote(t.Context(), "tank:a"); err != nil {
			t.Fatal(err)
		}
		// a replica that cannot be rolled back was not written
		n.remote.written, n.remote.noRollback = map[string]bool{"tank:a": back}, !back
		n.failover(t, "tank:a")
		if l := n.remote.volumes["tank:a"]; n.remote.written["tank:a"] || l.Replica {
			t.Errorf("got %+v, with the writes %v", l, n.remote.written)
		}
	}
}

func TestWrittenDiskIsNeverTreatedAsAReplica(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	n.failover(t, "tank:a", "tank:b")
	if err := n.remote.Snapshot(t.Context(), "tank:a", "rep_100-0_9999999999999"); err != nil {
		t.Fatal(err)
	}
	if _, err := n.receiver().Adopt(t.Context(), "100-0",
		[]string{"tank:a", "tank:b"}); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a modified disk was rolled back: %v", err)
	}
	if _, err := n.receiver().Adopt(t.Context(), "100-1", []string{"tank:a"}); !errors.Is(err, model.ErrConflict) {
		t.Errorf("another job's replicas were adopted: %v", err)
	}
}

func TestFailedNodesDisksAreSetAsideAndReplicationReverses(t *testing.T) {
	n := newNodes()
	n.local.volumes = map[string]storage.Lineage{"tank:vm-100-disk-0": {}, "tank:vm-100-disk-1": {}}
	disks := []string{"tank:vm-100-disk-0", "tank:vm-100-disk-1"}
	if err := n.cycle(t, disks...); err != nil {
		t.Fatal(err)
	}
	f := n.failover(t, disks...)
	if err := n.reversed().cycle(t, disks...); !errors.Is(err, model.ErrConflict) {
		t.Fatalf("the lost node's disks were treated as replicas before they were set aside: %v", err)
	}
	before := n.local.volumes[disks[0]].Marks
	for range 2 { // it may be repeated
		kept, err := n.setAside(t, f, false)
		if err != nil || len(kept) != 2 || kept[0].Volume != "tank:vm-100-lost-1000000000-disk-0" ||
			kept[0].Of != disks[0] || kept[0].Bytes <= 0 {
			t.Fatalf("kept %+v: %v", kept, err)
		}
		l := n.local.volumes[kept[0].Volume]
		if l.Replica || len(l.Marks) != 2 || l.Marks[0] != before[0] {
			t.Errorf("the set-aside disk has %+v, and had %+v", l, before)
		}
	}
	back := n.reversed()
	if err := back.cycle(t, disks...); err != nil || back.fullSyncs() != 0 {
		t.Fatalf("%v: %q", err, back.log)
	}
	if len(n.local.volumes) != 4 {
		t.Errorf("the lost node has %v", n.local.volumes)
	}
	for _, v := range disks {
		if local, remote := n.local.volumes[v], n.remote.volumes[v]; !local.Replica ||
			!slices.Equal(local.Marks, remote.Marks) {
			t.Errorf("%s is %+v, and its replica %+v", v, remote, local)
		}
	}
}

func TestSetAsideDisksAreFoundByTheirNames(t *testing.T) {
	n := newNodes()
	const kept = "tank:100/vm-100-lost-1797614302-disk-0.qcow2"
	n.remote.volumes = map[string]storage.Lineage{kept: {}, "tank:vm-100-disk-0": {}, "tank:vm-100-lost-and-found": {}}
	if got := n.receiver().SetAsideVolumes(t.Context()); len(got) != 1 || got[0].ID != kept {
		t.Errorf("got %v, want %s", got, kept)
	}
}

// The ID of a linked clone begins with that of the template's disk.
func TestLinkedCloneIsSetAsideUnderItsOwnName(t *testing.T) {
	for disk, want := range map[string]string{
		"tank:100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2": "tank:100/base-100-disk-0.raw/101/vm-101-lost-1000000000-disk-0.qcow2",
		"tank:base-100-disk-0/vm-101-disk-0":                   "tank:base-100-disk-0/vm-101-lost-1000000000-disk-0",
		"tank:101/vm-101-disk-0.raw":                           "tank:101/vm-101-lost-1000000000-disk-0.raw",
	} {
		n := newNodes()
		n.local.volumes = map[string]storage.Lineage{disk: {}}
		kept, err := n.setAside(t, model.Failover{At: 1e9, Volumes: []string{disk}, Snapshot: "rep_101-0_1"}, false)
		if err != nil || len(kept) != 1 || kept[0].Volume != want {
			t.Errorf("%s is kept as %+v, want %s: %v", disk, kept, want, err)
		}
	}
}

// A pool that is being imported appears before its volumes do.
func TestSetAsideWaitsForAMissingDisk(t *testing.T) {
	n := newNodes()
	f := model.Failover{At: 1e9, Volumes: []string{"tank:vm-100-disk-0"}, Snapshot: "rep_100-0_1"}
	if _, err := n.setAside(t, f, false); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a disk that may still appear was skipped: %v", err)
	}
	if kept, err := n.setAside(t, f, true); err != nil || len(kept) != 0 ||
		!strings.Contains(strings.Join(n.log, ""), "no longer exists on this node") {
		t.Errorf("%v, %v: %q", kept, err, n.log)
	}
}

func TestDataLossIsMeasuredByTheFailedNodesClock(t *testing.T) {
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
		"it was fenced soon after":          {model.Live{BootID: "b", Seq: 58 * second}, 9500 * time.Millisecond},
		"it failed before its next renewal": {model.Live{BootID: "b", Seq: 49 * second}, 500 * time.Millisecond},
		"it has rebooted since": {
			model.Live{BootID: "c", Online: 1e9 - 60, Seq: 20 * second}, time.Minute + 2500*time.Millisecond,
		},
		"its agent started long after the boot": {
			model.Live{BootID: "c", Online: 1e9 - 60, OnlineSeq: 7200 * second, Seq: 7220 * second},
			time.Minute + 2500*time.Millisecond,
		},
		"it is still running after a reboot": { // the lag that `sauh replication list` shows
			model.Live{BootID: "c", Online: 1e9 - 60, OnlineSeq: 7200 * second, Seq: 7260 * second},
			101500 * time.Millisecond,
		},
		"its wall clock is ahead": {
			model.Live{BootID: "c", Online: 1e9 + 60, Seq: 20 * second}, 101500 * time.Millisecond,
		},
		"its wall clock was ahead then": {
			model.Live{BootID: "c", Online: 1e9 - 4000, Seq: 3600 * second}, time.Hour + 1500*time.Millisecond,
		},
	} {
		if got := snapsync.ReplicaSetOf(jobs[0], synced, tt.live, now); got.Lost != tt.want ||
			got.Bound != 30*time.Second {
			t.Errorf("%s: %v of %v are lost, want %v", name, got.Lost, got.Bound, tt.want)
		}
	}
}

func TestReplicasAreUsableOnlyIfTheyMatchTheGuestsDisks(t *testing.T) {
	job := pveconf.Replication{ID: "100-0", Target: "n2"}
	synced := model.ReplicationState{
		Source: "n1", Target: "n2", Sync: 1, Volumes: []string{"tank:a"}, Keys: []string{"scsi0"},
	}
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
		{
			job, synced, "n1", "scsi1: tank:a",
			"the replica of tank:a was created when it was attached as scsi0, not scsi1",
		},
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
		if got := snapsync.Unusable(tt.job, tt.state, tt.node, conf.Disks()); (got == "") != (tt.want == "") ||
			!strings.Contains(got, tt.want) {
			t.Errorf("%q, want %q", got, tt.want)
		}
	}
}
