package cephadmin_test

import (
	"net/netip"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestEachPoolStorageGetsBlocklistFencing(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(state.StorageCfgKey, agenttest.RBDStorages("ceph", "fast"))
	n.Put(state.FenceCfgKey, "ceph: foreign\n\tstorages ceph\n\tconf /etc/ceph/other.conf\n\n")
	n.Sync()
	cover := func(storage, want string) {
		t.Helper()
		got, err := n.Member.Ceph.Fencing.AddCephStorage(t.Context(), storage)
		testutil.Must(t, err)
		if got != want {
			t.Errorf("storage %s is covered by %q, want %q", storage, got, want)
		}
		n.Sync()
	}
	cover("ceph", "ceph: blocklist")
	cover("ceph", "ceph: blocklist") // idempotent
	cover("fast", "ceph: blocklist")
	methods, err := pveconf.ParseFence([]byte(n.Get(state.FenceCfgKey)))
	testutil.Must(t, err)
	if len(methods) != 2 || strings.Join(methods[1].Storages, ",") != "ceph,fast" {
		t.Fatalf("ha/fence.cfg is\n%s", n.Get(state.FenceCfgKey))
	}
	n.Put(state.FenceCfgKey, "ceph: mine\n\tstorages fast\n\tuser fencer\n\n")
	cover("ceph", "ceph: mine")
	if got := n.Get(state.FenceCfgKey); !strings.Contains(got, "storages fast,ceph") ||
		!strings.Contains(got, "user fencer") || strings.Contains(got, "blocklist") {
		t.Errorf("the user-defined method became\n%s", got)
	}
}

func TestSeparateCephNetworkIsNotCoveredByFencing(t *testing.T) {
	node := model.Node{Cluster: "10.0.2.1", Mgmt: "10.0.1.1"}
	addresses := []netip.Prefix{
		netip.MustParsePrefix("127.0.0.1/8"), netip.MustParsePrefix("10.0.1.1/24"),
		netip.MustParsePrefix("10.0.3.1/24"), netip.MustParsePrefix("10.0.2.1/24"),
	}
	for public, want := range map[string]netip.Addr{
		"10.0.3.0/24": netip.MustParseAddr("10.0.3.1"), "10.0.1.0/24": {}, "10.0.2.0/24": {}, "10.0.0.0/16": {},
		"10.9.0.0/16": {},
	} {
		if got := cephadmin.UnfencedAddress(netip.MustParsePrefix(public), addresses, node); got != want {
			t.Errorf("Ceph in %s: %v, want %v", public, got, want)
		}
	}
}

func TestRemovedStorageDoesNotBlockFenceMethodChanges(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(state.StorageCfgKey, agenttest.RBDStorages("ceph", "fast"))
	n.Put(state.FenceCfgKey, "ceph: blocklist\n\tstorages ceph,fast\n\n")
	n.Sync()
	testutil.Must(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "fast"))
	if got := n.Get(state.FenceCfgKey); !strings.Contains(got, "storages ceph\n") {
		t.Errorf("without fast ha/fence.cfg is\n%s", got)
	}
	n.Put(model.LivePrefix+"n9", `{"epoch":3,"fenced":true}`)
	n.Sync()
	testutil.WantError(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "ceph"), model.ErrBusy,
		"storage 'ceph' is the last storage of a Ceph fencing method that may have blocklisted node n9; "+
			"remove it after n9 has returned or left the cluster")
	n.Put(model.LivePrefix+"n9", `{"epoch":4}`)
	n.Sync()
	testutil.Must(t, n.Member.Backend.Storages.RemoveStorage(t.Context(), "ceph"))
	if got := n.Get(state.FenceCfgKey); strings.Contains(got, "ceph") {
		t.Errorf("without a storage ha/fence.cfg is\n%s", got)
	}
	n.Sync()
	testutil.Must(t, n.Member.Backend.Fencing.SetFenceFile(t.Context(),
		"ipmi: bmc\n\tnode n2\n\taddress 10.0.9.2\n\tuser sauh\n\tpassword-file priv/fence/bmc\n", ""))
}
