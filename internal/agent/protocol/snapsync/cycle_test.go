package snapsync_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/calendar"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// pool is a fake storage whose volumes consist only of their snapshots. The integration tests use real ZFS.
type pool struct {
	snapsync.Storage
	volumes    map[string]storage.Lineage
	created    *int
	failAt     string            // the volume whose promotion fails
	written    map[string]bool   // since their newest snapshots
	noRollback bool              // a volume that is not a replica cannot be rolled back
	parts      map[string]string // the streams of interrupted transfers
}

func (p *pool) ResumeTokens(context.Context) (map[string]string, error) { return p.parts, nil }

func (p *pool) SendRest(_ context.Context, v, part string, w io.Writer) error {
	id := part[strings.LastIndex(part, " ")+1:]
	if !slices.ContainsFunc(p.volumes[v].Marks, func(m storage.Mark) bool { return m.ID == id }) {
		return model.Errorf(storage.ErrNotFound, "no %s", id)
	}
	_, err := io.WriteString(w, part)
	return err
}

func (p *pool) Forget(_ context.Context, v string) error { delete(p.parts, v); return nil }

func (p *pool) Bookmark(_ context.Context, v, snapshot, name string) error {
	l := p.volumes[v]
	i := slices.IndexFunc(l.Marks, func(m storage.Mark) bool { return m.Snapshot == snapshot })
	l.Bookmarks = []storage.Mark{{Snapshot: name, ID: l.Marks[i].ID}}
	p.volumes[v] = l
	return nil
}

func (p *pool) Lineage(_ context.Context, v string) (storage.Lineage, error) {
	l, ok := p.volumes[v]
	if !ok {
		return l, model.Errorf(storage.ErrNotFound, "no %s", v)
	}
	return l, nil
}

func (p *pool) Snapshots(_ context.Context, v string) (names []string, err error) {
	for _, m := range p.volumes[v].Marks {
		names = append(names, m.Snapshot)
	}
	return names, nil
}

func (p *pool) DeleteSnapshot(_ context.Context, v, name string) error {
	l := p.volumes[v]
	l.Marks = slices.DeleteFunc(slices.Clone(l.Marks), func(m storage.Mark) bool { return m.Snapshot == name })
	p.volumes[v] = l
	return nil
}

func (p *pool) List(context.Context) (all []storage.Volume, err error) {
	for v := range p.volumes {
		all = append(all, storage.Volume{ID: v, VMID: 100})
	}
	return all, nil
}

func (p *pool) Delete(_ context.Context, v string) error { delete(p.volumes, v); return nil }

func (p *pool) Snapshot(_ context.Context, v, name string) error {
	*p.created++
	l := p.volumes[v]
	l.Marks = append(slices.Clone(l.Marks), storage.Mark{Snapshot: name, ID: fmt.Sprint("id", *p.created)})
	p.volumes[v] = l
	return nil
}

func (p *pool) Rename(_ context.Context, v, to string) error {
	p.volumes[to] = p.volumes[v]
	delete(p.volumes, v)
	return nil
}

func (p *pool) Promote(_ context.Context, v string) error {
	if v == p.failAt {
		return errors.New("the agent was killed")
	}
	l := p.volumes[v]
	l.Replica = false
	p.volumes[v] = l
	return nil
}

func (p *pool) Demote(_ context.Context, v, snapshot string) error {
	l := p.volumes[v]
	if p.noRollback && !l.Replica {
		return model.Errorf(storage.ErrNotFound, "%s has no bookmark of that snapshot", v)
	}
	delete(p.written, v)
	i := slices.IndexFunc(l.Marks, func(m storage.Mark) bool { return m.Snapshot == snapshot })
	p.volumes[v] = storage.Lineage{Replica: true, Marks: slices.Clone(l.Marks[:i+1])}
	return nil
}

func (p *pool) SendSince(_ context.Context, v, from, to string, w io.Writer) error {
	id := func(name string) string {
		for _, m := range slices.Concat(p.volumes[v].Marks, p.volumes[v].Bookmarks) {
			if m.Snapshot == name {
				return m.ID
			}
		}
		return "-"
	}
	_, err := fmt.Fprintln(w, id(from), to, id(to))
	return err
}

func (p *pool) ReceiveInto(_ context.Context, v string, r io.Reader) error {
	var from, to, id string
	if _, err := fmt.Fscanln(r, &from, &to, &id); err != nil {
		return err
	}
	delete(p.parts, v)
	l, exists := p.volumes[v]
	if from == "-" { // replaces what is there
		l = storage.Lineage{}
	} else if !exists || l.Marks[len(l.Marks)-1].ID != from {
		return model.Errorf(model.ErrConflict, "changes since %s do not belong to %v", from, l)
	}
	p.volumes[v] = storage.Lineage{
		Replica: true, Marks: append(slices.Clone(l.Marks), storage.Mark{Snapshot: to, ID: id}),
	}
	return nil
}

// nodes are the guest's node and the target.
type nodes struct {
	local, remote *pool
	failAt        string // the volume whose transfer fails
	partial       bool   // a part of it still arrives
	log           []string
	now           time.Time
	// snapshots, complete and invalidated are for snapsync.Cycle; after is how many streams arrive before failAt
	// applies.
	snapshots          func() []string
	complete           bool
	invalidated, after int
}

func (n *nodes) Storage(string) (snapsync.Storage, error) { return n.local, nil }

func (n *nodes) Snapshot(ctx context.Context, _ model.VMID, volumes []string, name string) error {
	for _, v := range volumes {
		if err := n.local.Snapshot(ctx, v, name); err != nil {
			return err
		}
	}
	return nil
}

func (n *nodes) receiver() snapsync.Receiver {
	return snapsync.Receiver{Storages: func() (map[string]snapsync.Storage, error) {
		return map[string]snapsync.Storage{"tank": n.remote}, nil
	}}
}

func (n *nodes) Lineages(ctx context.Context, _ model.VMID, volumes []string) (map[string]storage.Lineage, error) {
	return n.receiver().LineagesWithPartials(ctx, volumes)
}

func (n *nodes) Receive(
	ctx context.Context, _ model.VMID, v string, x snapsync.Transfer, send func(io.Writer) error,
) error {
	var stream strings.Builder
	if err := send(&stream); err != nil {
		return err
	}
	if n.after--; v == n.failAt && n.after < 0 {
		if n.partial {
			n.remote.parts[v] = strings.TrimSpace(stream.String())
		}
		return errors.New("connection lost")
	}
	return n.receiver().Receive(ctx, v, x, strings.NewReader(stream.String()))
}

func (n *nodes) Prune(ctx context.Context, id model.VMID, keep snapsync.Retention) error {
	return n.receiver().Prune(ctx, id, keep)
}

func (n *nodes) cycle(t *testing.T, volumes ...string) error {
	n.log, n.now = nil, n.now.Add(time.Minute)
	_, err := snapsync.Cycle{
		Job: "100-0", Guest: 100, Volumes: volumes, Local: n, Remote: n, Now: func() time.Time { return n.now },
		Logf:      func(f string, a ...any) { n.log = append(n.log, fmt.Sprintf(f, a...)) },
		Snapshots: n.snapshots, Complete: n.complete,
		Invalidate: func(context.Context) error { n.invalidated++; return nil },
	}.Run(t.Context())
	return err
}

func (n *nodes) fullSyncs() int {
	return strings.Count(strings.Join(n.log, "\n"), ": full sync")
}

func newNodes() *nodes {
	created := 0
	return &nodes{
		now:    time.Unix(1e9, 0),
		local:  &pool{created: &created, volumes: map[string]storage.Lineage{"tank:a": {}, "tank:b": {}}},
		remote: &pool{created: &created, volumes: map[string]storage.Lineage{}, parts: map[string]string{}},
	}
}

func TestNextCycleRepairsAnInterruptedOne(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil || n.fullSyncs() != 2 {
		t.Fatalf("first cycle: %v: %q", err, n.log)
	}
	n.failAt = "tank:b"
	for range 3 {
		if err := n.cycle(t, "tank:a", "tank:b"); err == nil {
			t.Fatal("a volume that did not arrive was not noticed")
		}
	}
	if local := len(n.local.volumes["tank:b"].Marks); local != 2 {
		t.Errorf("%d snapshots are kept after failures, want the common one and the last", local)
	}
	n.failAt = ""
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil || n.fullSyncs() != 0 {
		t.Fatalf("cycle after failures: %v: %q", err, n.log)
	}
	for v := range n.local.volumes {
		local, remote := n.local.volumes[v].Marks, n.remote.volumes[v].Marks
		if len(local) != 1 || !slices.Equal(local, remote) {
			t.Errorf("%s has the snapshots %v locally and %v on the target", v, local, remote)
		}
	}
}

func (n *nodes) resumedTransfers() int {
	return strings.Count(strings.Join(n.log, "\n"), "resuming interrupted transfer")
}

func TestCycleFirstResumesAnInterruptedTransfer(t *testing.T) {
	n := newNodes()
	n.failAt, n.partial = "tank:b", true
	for range 3 { // it is interrupted repeatedly
		if err := n.cycle(t, "tank:a", "tank:b"); err == nil {
			t.Fatal("a volume that did not arrive was not noticed")
		}
	}
	if n.resumedTransfers() != 1 || n.fullSyncs() != 0 {
		t.Errorf("after the first attempt, the log is %q", n.log)
	}
	n.failAt = ""
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil || n.resumedTransfers() != 1 || n.fullSyncs() != 0 {
		t.Fatalf("%v: %q", err, n.log)
	}
	for v := range n.local.volumes {
		if local, remote := n.local.volumes[v].Marks, n.remote.volumes[v].Marks; len(local) != 1 ||
			!slices.Equal(local, remote) {
			t.Errorf("%s has the snapshots %v locally and %v on the target", v, local, remote)
		}
	}
}

func TestInterruptedTransferRestartsIfItsSnapshotIsGone(t *testing.T) {
	n := newNodes()
	n.failAt, n.partial = "tank:a", true
	if err := n.cycle(t, "tank:a"); err == nil {
		t.Fatal("a volume that did not arrive was not noticed")
	}
	n.failAt, n.local.volumes["tank:a"] = "", storage.Lineage{}
	if err := n.cycle(t, "tank:a"); err != nil || n.fullSyncs() != 1 {
		t.Fatalf("%v: %q", err, n.log)
	}
}

func TestPartialTransfersAreDeletedWithTheReplicas(t *testing.T) {
	n := newNodes()
	n.failAt, n.partial = "tank:a", true
	if err := n.cycle(t, "tank:a"); err == nil {
		t.Fatal("a volume that did not arrive was not noticed")
	}
	n.remote.parts["tank:vm-101-disk-0"] = "another guest's"
	n.remote.parts["tank:vm-100-disk-0"] = n.remote.parts["tank:a"]
	if err := n.Prune(t.Context(), 100, snapsync.Retention{Job: "100-0"}); err != nil {
		t.Fatal(err)
	}
	if _, left := n.remote.parts["tank:vm-100-disk-0"]; left || n.remote.parts["tank:vm-101-disk-0"] == "" {
		t.Errorf("the remaining partial transfers are %v", n.remote.parts)
	}
}

func TestBookmarkReplacesADeletedSnapshot(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a"); err != nil {
		t.Fatal(err)
	}
	l := n.local.volumes["tank:a"]
	l.Marks = nil
	n.local.volumes["tank:a"] = l
	if err := n.cycle(t, "tank:a"); err != nil || n.fullSyncs() != 0 {
		t.Fatalf("%v: %q", err, n.log)
	}
	if local, remote := n.local.volumes["tank:a"], n.remote.volumes["tank:a"]; !slices.Equal(local.Marks,
		remote.Marks) || local.Bookmarks[0].ID != remote.Marks[0].ID {
		t.Errorf("the source has %v and the target %v", local, remote)
	}
}

func TestVolumeWithoutACommonSnapshotIsSentInFull(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	mark := n.local.volumes["tank:a"].Marks[0]
	mark.ID = "of a recreated volume"
	n.local.volumes["tank:a"] = storage.Lineage{Marks: []storage.Mark{mark}} // the same name
	if err := n.cycle(t, "tank:a"); err != nil || n.fullSyncs() != 1 {
		t.Fatalf("%v: %q", err, n.log)
	}
	if _, left := n.remote.volumes["tank:b"]; left {
		t.Error("the replica of a removed disk is left")
	}
}

func TestReplicaIsKeptUntilItsReplacementHasArrived(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a"); err != nil {
		t.Fatal(err)
	}
	if err := n.receiver().Receive(t.Context(), "tank:a", snapsync.Transfer{Whole: true},
		strings.NewReader("")); err == nil {
		t.Fatal("a volume that did not arrive was not noticed")
	}
	if local, remote := n.local.volumes["tank:a"].Marks, n.remote.volumes["tank:a"].Marks; !slices.Equal(local,
		remote) {
		t.Errorf("the old replica has the snapshots %v, want %v", remote, local)
	}
}

// A full sync replaces the old replica, together with its snapshots.
func TestTargetKeepsACommonSnapshotWhileOneDiskIsReplaced(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a", "tank:b"); err != nil {
		t.Fatal(err)
	}
	n.local.volumes["tank:a"] = storage.Lineage{}
	for _, v := range []string{"tank:b", "tank:a"} {
		n.failAt = v
		if err := n.cycle(t, "tank:a", "tank:b"); err == nil {
			t.Fatal("a volume that did not arrive was not noticed")
		}
		if _, err := n.receiver().Common(t.Context(), "100-0", []string{"tank:a", "tank:b"}); err != nil {
			t.Errorf("after %s did not arrive: %v", v, err)
		}
	}
}

func TestVolumeThatIsNotAReplicaIsNeverReplaced(t *testing.T) {
	n := newNodes()
	n.remote.volumes["tank:a"] = storage.Lineage{}
	if err := n.cycle(t, "tank:a"); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a guest's own volume was treated as a replica: %v", err)
	}
	if err := n.Prune(t.Context(), 100, snapsync.Retention{Job: "100-0"}); err != nil {
		t.Fatal(err)
	}
	if _, left := n.remote.volumes["tank:a"]; !left {
		t.Error("a guest's own volume was deleted with the replicas")
	}
}

func TestAJobRunsWhenItIsDue(t *testing.T) {
	event, err := calendar.Parse("*/15")
	if err != nil {
		t.Fatal(err)
	}
	now, job := time.Date(2026, 1, 1, 10, 20, 0, 0, time.Local), pveconf.Replication{Event: event}
	for name, tt := range map[string]struct {
		state model.ReplicationState
		want  time.Duration // after now
	}{
		"new":                {model.ReplicationState{}, 0},
		"in the future":      {model.ReplicationState{Try: now.Add(time.Hour).Unix()}, 0},
		"succeeded":          {model.ReplicationState{Try: now.Unix()}, 10 * time.Minute},
		"failed once":        {model.ReplicationState{Try: now.Unix(), Failures: 1}, 5 * time.Second},
		"failed three times": {model.ReplicationState{Try: now.Unix(), Failures: 3}, 20 * time.Second},
		"always failing":     {model.ReplicationState{Try: now.Unix(), Failures: 1000}, 30 * time.Minute},
		"migrated from n2":   {model.ReplicationState{Source: "n2", Try: now.Unix()}, 0},
	} {
		tt.state.Source = cmp.Or(tt.state.Source, "n1")
		if got := snapsync.Next(job, tt.state, "n1", now).Sub(now); got != tt.want {
			t.Errorf("%s: runs in %v, want %v", name, got, tt.want)
		}
	}
}

func TestFrequentJobHasAShortBackoff(t *testing.T) {
	now := time.Date(2026, 1, 1, 10, 20, 0, 0, time.Local)
	for schedule, want := range map[string]time.Duration{
		"every 10s": time.Minute, "every 5m": 5 * time.Minute, "every 2h": 30 * time.Minute,
	} {
		event, err := calendar.Parse(schedule)
		if err != nil {
			t.Fatal(err)
		}
		state := model.ReplicationState{Try: now.Unix(), Failures: 1000}
		if got := snapsync.Next(pveconf.Replication{Event: event}, state, "", now).Sub(now); got != want {
			t.Errorf("%s: runs in %v, want %v", schedule, got, want)
		}
	}
}

func TestReplicaOfALinkedCloneIsKept(t *testing.T) {
	n := newNodes()
	if err := n.cycle(t, "tank:a"); err != nil {
		t.Fatal(err)
	}
	keep := snapsync.Retention{
		Job: "100-0", Snapshot: n.remote.volumes["tank:a"].Marks[0].Snapshot,
		Volumes: []string{"tank:base-900-disk-0/a"},
	}
	if err := n.Prune(t.Context(), 100, keep); err != nil || len(n.remote.volumes) != 1 {
		t.Errorf("%v: %v", err, n.remote.volumes)
	}
}

func TestPartialTransferOfALinkedCloneIsFoundByEitherName(t *testing.T) {
	n := newNodes()
	n.remote.parts["tank:a"] = "half"
	const clone = "tank:base-900-disk-0/a"
	if l, err := n.Lineages(t.Context(), 100, []string{clone}); err != nil || l[clone].ResumeToken != "half" {
		t.Errorf("%v, %v", l, err)
	}
}
