package recovery_test

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func dumpAt(at time.Time, revision int64, kvs ...store.KV) dump.Dump {
	return dump.Dump{Cluster: "lab", UUID: "u", Time: at.Unix(), Revision: revision, KVs: kvs}
}

func TestOnlyADurableChangeCausesASnapshot(t *testing.T) {
	s := recovery.Snapshots(t.TempDir())
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	users, guest := store.KV{Key: "config/user.cfg", ModRevision: 5}, store.KV{Key: "config/a.conf", ModRevision: 2}
	for i, c := range []struct {
		change string
		kvs    []store.KV
		want   int
	}{
		{"the first start", []store.KV{guest, users}, 1},
		{"a renewal", []store.KV{guest, users, {Key: "live/n1", ModRevision: 9}}, 1},
		{"a deletion", []store.KV{users}, 2},
		{"an edit", []store.KV{{Key: users.Key, ModRevision: 12}}, 3},
	} {
		d := dumpAt(time.Unix(int64(i), 0), int64(20+i), c.kvs...)
		s.Run(ended, func() dump.Dump { return d }, nil, slog.New(slog.DiscardHandler))
		if list := testutil.Value(s.List())(t); len(list) != c.want {
			t.Errorf("after %s there are %d snapshots, want %d", c.change, len(list), c.want)
		}
	}
}

func TestSnapshotCleanupKeepsThoseOfAnEarlierCluster(t *testing.T) {
	paths := nodeconfig.Paths{State: t.TempDir()}
	s, start := recovery.SnapshotsIn(paths), time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	earlier := dumpAt(start, 1)
	earlier.UUID = "earlier"
	testutil.Must(t, s.Save(earlier))
	for i := range 13 {
		testutil.Must(t, s.Save(dumpAt(start.Add(time.Duration(1+i)*time.Minute), 2)))
	}
	testutil.Must(t, recovery.DeleteCopies(paths, "u"))
	if _, err := s.Newest("earlier"); err != nil || len(testutil.Value(s.List())(t)) != 1 {
		t.Errorf("the earlier cluster's snapshot is not the only one left: %v", err)
	}
}

func TestSnapshotsAreThinnedOutAndADamagedOneIsSkipped(t *testing.T) {
	s := recovery.Snapshots(t.TempDir())
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	testutil.Must(t, s.SaveBeforeRecovery(dumpAt(start, 1000)))
	const perDay, days = 3, 16
	for i := range perDay * days {
		testutil.Must(t, s.Save(dumpAt(start.Add(time.Duration(i)*24*time.Hour/perDay), int64(1+i))))
	}
	list := testutil.Value(s.List())(t)
	// The newest 12 cover four days, and ten more days have one each.
	if len(list) != 12+10+1 || list[21].Name != "20260103T160000Z" || list[22].Name != "before-recovery" {
		t.Fatalf("%d snapshots remain: %+v", len(list), list)
	}
	testutil.Must(t, os.Truncate(list[0].Path, list[0].Size-10))
	if d, err := s.Newest("u"); err != nil || d.Revision != perDay*days-1 {
		t.Errorf("the newest intact snapshot has revision %d: %v", d.Revision, err)
	}
	if _, err := s.Newest("another cluster"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("the snapshot of another cluster: %v", err)
	}
	if _, err := s.Load("../" + list[1].Name); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a path as a name: %v", err)
	}
}
