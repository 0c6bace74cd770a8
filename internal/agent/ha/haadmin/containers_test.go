package haadmin_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// withContainer returns a node with the HA-managed VM 100 and the container 200, which has the given settings.
func withContainer(t *testing.T, settings string) *agenttest.Node {
	t.Helper()
	n := agenttest.NewAPINode(t, 100)
	n.Storage("roots", "\tshared 1\n")
	n.Put(model.CT.ConfigKey("n1", 200), "rootfs: roots:200/vm-200-disk-0.raw\n"+settings)
	return n
}

func TestContainerHAResourceUsesCTPrefix(t *testing.T) {
	n := withContainer(t, "lxc.init.cwd: /srv\n")
	b, ctx := n.Member.Backend, t.Context()
	wantInvalid(t, b.HA.HAAdd(ctx, api.HAResource{SID: "vm:200"}), "sid", 0, "is a container; use ct:200")
	wantInvalid(t, b.HA.HAAdd(ctx, api.HAResource{SID: "ct:100"}), "sid", 0, "is a VM; use vm:100")
	testutil.Must(t, b.HA.HAAdd(ctx, api.HAResource{SID: "200"}))
	n.Sync()
	err := b.HA.HASet(ctx, "vm:200", set("comment", "x"))
	if !errors.Is(err, model.ErrNotFound) || !strings.Contains(err.Error(), "use ct:200") {
		t.Errorf("set with the wrong type: %v", err)
	}
	if e := testutil.Value(b.HA.HAExplain(ctx, "200"))(t); e.SID != "ct:200" || e.Node != "n1" {
		t.Errorf("explained as %s on %q", e.SID, e.Node)
	}
	rule := api.Section{
		Type: "node-affinity", ID: "near", Values: map[string]string{"resources": "vm:200", "nodes": "n1"},
	}
	wantInvalid(t, b.Rules.AddRule(ctx, rule), "resources", 0, "use ct:200")
	rule.Values["resources"] = "100,200"
	testutil.Must(t, b.Rules.AddRule(ctx, rule))
	if got := n.Get(state.HARulesKey); !strings.Contains(got, "resources vm:100,ct:200\n") {
		t.Errorf("rules:\n%s", got)
	}
	testutil.Must(t, b.Services.StopService(ctx, "200", 0))
	n.Sync()
	v := n.Member.Manager.View()
	if v.Resources[200] != "stopped" || v.Commands[200].ResourceKind != ha.KindContainer {
		t.Errorf("the manager sees state %q and command %+v", v.Resources[200], v.Commands[200])
	}
	testutil.Must(t, b.HA.HARemove(ctx, "200", true))
	if left := n.Get(state.HAResourcesKey) + n.Get(state.HARulesKey) +
		n.Get(model.HACommandPrefix+"ct:200"); strings.Contains(left, "200") ||
		strings.Contains(left, "stop") {
		t.Errorf("left behind:\n%s", left)
	}
}

func TestSettingsThatDoNotFitAContainerAreRefused(t *testing.T) {
	n := withContainer(t, "")
	h, ctx := n.Member.Backend.HA, t.Context()
	testutil.Must(t, h.HAAdd(ctx, api.HAResource{SID: "ct:200"}))
	wantInvalid(t, h.HASet(ctx, "ct:200", set("reset-on", "silent")), "reset-on", 0, "omit reset-on")
	wantInvalid(t, h.HASet(ctx, "vm:100", set("after", "vm:200")), "after", 0, "use ct:200")
	wantInvalid(t, h.HASet(ctx, "vm:100", set("after", "200:agent")), "after", 0, "use ct:200:30")
	testutil.Must(t, h.HASet(ctx, "vm:100", set("after", "ct:200:30")))
	wantInvalid(t, h.HASet(ctx, "ct:200", set("after", "100")), "after", 0, "vm:100 after ct:200 after vm:100")
}

func TestTemplateCannotBeAddedToHA(t *testing.T) {
	n := withContainer(t, "template: 1\n")
	wantInvalid(t, n.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "ct:200"}), "sid", 0, "is a template")
}

func TestAContainerThatBypassesItsStorageDaemonIsTiedToItsNode(t *testing.T) {
	for settings, want := range map[string]string{
		"mp0: /srv,mp=/srv,shared=1\n":                  "mp0 mounts the node's path /srv",
		"dev0: /dev/sdb\n":                              "dev0 is the node's device /dev/sdb",
		"features: mount=nfs\n":                         "mount=nfs",
		"lxc.mount.entry: /srv srv none bind\n":         "lxc.mount.entry",
		"\n[pve:pending]\ndev0: /dev/sdb\nmemory: 64\n": "dev0",
	} {
		n := withContainer(t, settings)
		wantInvalid(t, n.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "ct:200"}), "sid", 0, want)
		n.Put(state.HAResourcesKey, "ct: 200\n")
		guests := hacontrol.Guests(n.Member.Cache.Snapshot(), n.ClusterRecords(), "n1")
		if g := guests[len(guests)-1]; g.VMID != 200 || !strings.Contains(g.Local, want) || g.Replicas != nil {
			t.Errorf("%q: HA sees %+v", settings, g)
		}
	}
}

func TestHAAddDoesNotSuggestReplicatingAHostDisk(t *testing.T) {
	n := agenttest.NewAPINode(t)
	n.Put(model.GuestConfigKey("n1", 300), "scsi1: /dev/sdb\n")
	wantInvalid(t, n.Member.Backend.HA.HAAdd(t.Context(), api.HAResource{SID: "vm:300"}), "sid", 0,
		"remove the setting")
}

func TestStaleCTResourceDoesNotApplyToVMWithSameID(t *testing.T) {
	n := agenttest.NewAPINode(t, 100, 101)
	n.Put(state.HAResourcesKey, "ct: 100\n\nct: 101\n\nvm: 101\n\tstate stopped\n")
	for name, got := range map[string]any{
		"manager": n.Member.Manager.View().Resources, "power": n.Member.Resources.States(),
	} {
		if diff := cmp.Diff("map[101:stopped]", fmt.Sprint(got)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
	testutil.Must(t, n.Member.Backend.HA.HARemove(t.Context(), "ct:101", true))
	if got := n.Get(state.HAResourcesKey); strings.Contains(got, "ct: 101") || !strings.Contains(got, "vm: 101") {
		t.Errorf("after the removal:\n%s", got)
	}
	n.Put(state.HAResourcesKey, "ct: 100\n\nvm: 100\n\nvm: 101\n\tafter vm:100\n")
	testutil.Must(t, n.Member.Backend.HA.HARemove(t.Context(), "vm:100", true))
	if got := n.Get(state.HAResourcesKey); strings.Contains(got, "after") {
		t.Errorf("vm:101 still waits for the removed resource:\n%s", got)
	}
}
