package haadmin_test

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestStoragesOnTheClustersOwnCephShareOneBlocklistMethod(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey, agenttest.RBDStorages("fast", "slow"))
	for _, storage := range []string{"fast", "slow", "fast"} {
		name, err := n.Member.HAFiles.Fencing.AddCephStorage(t.Context(), storage)
		if err != nil || name != "ceph: blocklist" {
			t.Fatalf("adding %s: got %q and %v, want the method ceph: blocklist", storage, name, err)
		}
	}
	file, err := pveconf.ParseSections([]byte(n.Get(state.FenceCfgKey)))
	testutil.Must(t, err)
	if len(file.Sections) != 1 {
		t.Fatalf("got %+v, want one method", file.Sections)
	}
	method, err := pveconf.FenceFromSection(file.Sections[0])
	testutil.Must(t, err)
	if want := []string{"fast", "slow"}; !slices.Equal(method.Storages, want) {
		t.Errorf("the method covers %v, want %v", method.Storages, want)
	}
}
