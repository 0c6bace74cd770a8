package state_test

import (
	"maps"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

func TestAnIndexReadsOnlyTheGuestsThatChanged(t *testing.T) {
	n := agenttest.NewNode(t)
	var read []model.VMID
	index := state.GuestIndex[string]{Path: "n1/", Derive: func(g state.Guest) (string, bool) {
		read = append(read, g.ID)
		return g.Config.Name(), !g.Config.Template()
	}}
	check := func(wantRead []model.VMID, wantNames ...string) {
		t.Helper()
		read = nil
		values, _ := index.At(n.Member.Cache.Snapshot())
		if names := slices.Sorted(maps.Values(values)); !slices.Equal(read, wantRead) ||
			!slices.Equal(names, wantNames) {
			t.Errorf("read %v and has %v, want %v and %v", read, names, wantRead, wantNames)
		}
	}
	n.Put(model.GuestConfigKey("n1", 100), "name: a\n")
	n.Put(model.GuestConfigKey("n1", 101), "name: b\n")
	check([]model.VMID{100, 101}, "a", "b")
	n.Put(model.GuestConfigKey("n10", 102), "name: elsewhere\n")
	check(nil, "a", "b")
	n.Put(model.GuestConfigKey("n1", 101), "name: c\n")
	check([]model.VMID{101}, "a", "c")
	n.Put(model.GuestConfigKey("n1", 101), "name: c\ntemplate: 1\n")
	n.Delete(model.GuestConfigKey("n1", 100))
	check([]model.VMID{101})
}
