package replica

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

func TestNextFollowsTheProtocol(t *testing.T) {
	results := []Result{Done, Failed, Disconnected, Stopped, Crashed, Deposed}
	for step, want := range map[Step][]Step{
		Rejoin:      {Recheck, MarkStale, MarkStale, End, End, End},
		Recheck:     {MarkInSync, MarkStale, Rejoin, End, End, End},
		MarkStale:   {Release, MarkStale, MarkStale, End, End, End},
		Release:     {Connect, MarkStale, MarkStale, End, End, End},
		Connect:     {MarkSyncing, MarkStale, MarkStale, End, End, End},
		MarkSyncing: {Copy, MarkStale, MarkStale, End, End, End},
		Copy:        {MarkInSync, MarkStale, MarkStale, End, End, End},
		MarkInSync:  {Watch, MarkStale, MarkStale, End, End, End},
		Watch:       {Watch, MarkStale, Rejoin, MarkClean, End, End},
		MarkClean:   {End, End, End, End, End, End},
		End:         {End, End, End, End, End, End},
	} {
		for i, r := range results {
			if got := Next(step, r); got != want[i] {
				t.Errorf("Next(%s, %s) = %s, want %s", step, r, got, want[i])
			}
		}
	}
}

func TestAResyncShowsNoErrorOfAnEarlierAttempt(t *testing.T) {
	if r := Syncing(Record{Failures: 3, Error: "node b is offline"}, nil); r.Error != "" || r.Failures != 3 {
		t.Errorf("the record is %+v", r)
	}
}

func TestRecordTransitions(t *testing.T) {
	type state = model.SyncState
	const stale, syncing, inSync = model.SyncStale, model.SyncSyncing, model.SyncInSync
	copies, recreated := map[string]string{"disk": "1"}, map[string]string{"disk": "2"}
	first := Stale(Record{}, "a", "b", 10)
	synced := InSync(Syncing(first, copies), []string{"disk"}, []string{"scsi0"}, 20)
	behind := Stale(synced, "a", "b", 30)
	for _, c := range []struct {
		name    string
		got     Record
		route   string
		current string // the owner for which it is current
		want    state
	}{
		{"new job", first, "a>b", "", state{Status: stale}},
		{"in sync", synced, "a>b", "a", state{Status: inSync, Since: 20, Replicas: copies}},
		{"failure", behind, "a>b", "", state{Status: stale, Since: 30, Replicas: copies}},
		{"second failure", Stale(behind, "a", "b", 40), "a>b", "", state{Status: stale, Since: 30, Replicas: copies}},
		{"other target", Stale(synced, "a", "c", 30), "a>c", "", state{Status: stale}},
		{
			"resync", Syncing(behind, copies), "a>b", "",
			state{Status: syncing, Since: 30, Partial: true, Replicas: copies},
		},
		{
			"recreated", Syncing(behind, recreated), "a>b", "",
			state{Status: syncing, Partial: true, Replicas: recreated},
		},
		{"stop", Clean(synced), "a>b", "a", state{Status: inSync, Since: 20, Clean: true, Replicas: copies}},
		{"stop while stale", Clean(behind), "a>b", "", state{Status: stale, Since: 30, Replicas: copies}},
		{"start", Started(Clean(synced)), "a>b", "a", state{Status: inSync, Since: 20, Replicas: copies}},
		{
			"migration", Migrated(synced, 50), "b>a", "b",
			state{Status: inSync, Since: 50, Former: true, Replicas: copies},
		},
		{
			"rejoin after a migration", InSync(Migrated(synced, 50), nil, nil, 60), "b>a", "b",
			state{Status: inSync, Since: 60, Replicas: copies},
		},
		{"rollback", Stale(Clean(synced), "a", "b", 30), "a>b", "", state{Status: stale, Since: 30, Replicas: copies}},
		{"failover", Swap(synced, 50), "b>a", "", state{Status: stale, Since: 50, Former: true, Replicas: copies}},
		{"failover with loss", Swap(behind, 50), "b>a", "", state{Status: stale}},
		{
			"failover after a stop", Swap(Clean(synced), 50), "b>a", "b",
			state{Status: inSync, Since: 50, Clean: true, Former: true, Replicas: copies},
		},
		{
			"resync of the old primary", Syncing(Swap(synced, 50), copies), "b>a", "",
			state{Status: syncing, Since: 50, Partial: true, Replicas: copies},
		},
	} {
		if diff := cmp.Diff(c.want, c.got.Synchronous); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.name, diff)
		}
		if route := c.got.Source + ">" + c.got.Target; route != c.route {
			t.Errorf("%s: the job goes %s, want %s", c.name, route, c.route)
		}
		for _, owner := range []string{"a", "b"} {
			if got := Current(c.got, owner); got != (owner == c.current) {
				t.Errorf("%s: Current for %s is %v", c.name, owner, got)
			}
		}
	}
}
