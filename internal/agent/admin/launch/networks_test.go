package launch_test

import (
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestNewGuestIsPlacedOnANodeThatHasItsBridge(t *testing.T) {
	f := newFixture(t)
	f.addNode("n2", 2)
	snap := f.Member.Cache.Snapshot()
	live := testutil.Value(storecache.Get[model.Live](snap, model.LivePrefix+"n1"))(t).Value
	node := testutil.Value(storecache.Get[model.Node](snap, model.NodePrefix+"n1"))(t).Value
	f.Put(model.HABridgesPrefix+"n1",
		string(state.MustJSON(ha.NodeBridges{BootID: live.BootID, Version: node.Version})))
	needs := api.NewGuestNeeds{Kind: model.VM, MemoryMiB: 512, Cores: 1, Storage: "nas", Network: "vmbr9"}
	if got := testutil.Value(f.service.Place(needs))(t); got != "n2" {
		t.Errorf("placed on %s, which has no bridge", got)
	}

	f.Delete(model.NodePrefix + "n2")
	_, err := f.service.Place(needs)
	testutil.WantErrorWith(t, err, model.ErrInvalid, `no node has a network or bridge "vmbr9"`)
}

func TestAdminLaunchUsesPoolNetworkOnlyForGuestsInThatPool(t *testing.T) {
	f := newFixture(t)
	f.addNetworks("ada", "office", "bob", "lab")
	f.must("POST /pools poolid=ada", "POST /pools poolid=bob", "POST /pools poolid=bob/lab",
		"POST /pools poolid=bob/web")
	f.Put(model.ConfigPrefix+access.PoolsFile,
		"pool: ada\n\tcreated-network ada\n\npool: bob\n\tcreated-network bob\n\n"+
			"pool: bob/lab\n\tcreated-network lab\n")
	for params, want := range map[string]string{
		"": "office", " pool=bob": "bob", " pool=bob/lab": "lab", " pool=bob/web": "bob", " network=ada": "ada",
	} {
		if got := f.mustLaunch(vm + params).Network; got != want {
			t.Errorf("with%s: got network %s, want %s", params, got, want)
		}
	}
}
