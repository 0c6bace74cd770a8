package nicfilter_test

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestNICsAreFilteredAccordingToTheFirewallFiles(t *testing.T) {
	n := agenttest.NewNode(t)
	var fails error
	wanted := n.Filters(&fails)
	const on = "[OPTIONS]\nenable: 1\n"
	n.Put(model.GuestConfigKey("n1", 100),
		"net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\nnet1: virtio=BC:24:11:00:00:02,bridge=vmbr0\n"+
			"\n[PENDING]\nnet2: virtio=BC:24:11:00:00:03,bridge=vmbr1,firewall=1\n")
	n.Put(model.GuestConfigKey("n1", 101), "net0: virtio=BC:24:11:00:01:01,bridge=vmbr0,firewall=1\n")
	n.Put(model.GuestConfigKey("n1", 102), "net0: virtio=BC:24:11:00:02:01,bridge=vmbr0,firewall=1\n")
	n.Put(model.GuestConfigKey("n2", 103), "net0: virtio=BC:24:11:00:03:01,bridge=vmbr0,firewall=1\n")
	n.Put(state.GuestFirewallKey(100), on)
	n.Put(state.GuestFirewallKey(101), on+"[RULES]\nGROUP web\n")
	n.Put(state.GuestFirewallKey(103), on)
	for _, c := range []struct{ cluster, want string }{
		{"", ""},
		{on + "[group web]\n", "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0\n"},
		{on, "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0 closed\n"},
	} {
		n.Put(state.ClusterFirewallKey, c.cluster)
		testutil.Must(t, n.Member.Filter.Ready(t.Context(), 100))
		if *wanted != c.want {
			t.Errorf("with cluster.fw\n%sgot\n%swant\n%s", c.cluster, *wanted, c.want)
		}
	}
	n.Put(model.GuestConfigKey("n1", 100), "cores: many\n")
	testutil.Must(t, n.Member.Filter.Ready(t.Context(), 101))
	if want := "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0 closed\n"; *wanted != want {
		t.Errorf("with an unreadable guest firewall file, got\n%swant\n%s", *wanted, want)
	}
}

// From before its first packet on this node until its connections are tracked, a migrating guest has rules that keep
// those connections open.
func TestRulesAreInstalledBeforeAMigratingGuestArrives(t *testing.T) {
	n := agenttest.NewNode(t)
	var fails error
	wanted := n.Filters(&fails)
	const on, nic = "[OPTIONS]\nenable: 1\n", "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\n"
	n.Put(state.ClusterFirewallKey, on)
	n.Put(state.GuestFirewallKey(100), on)
	check := func(what, want string) {
		t.Helper()
		testutil.Must(t, n.Member.Filter.Ready(t.Context(), 100))
		if *wanted != want {
			t.Errorf("%s: %q, want %q", what, *wanted, want)
		}
	}
	n.Put(model.GuestConfigKey("n2", 100), nic)
	check("on another node", "")
	intent := model.IntentPrefix + "100"
	n.Put(intent, string(state.MustJSON(model.Intent{VMID: 100, Source: "n2", Target: "n1"})))
	check("during a migration", "100 tap100i0 on vmbr0 arrived\n")
	n.Delete(intent)
	check("after an aborted migration", "")
	n.Put(intent, string(state.MustJSON(model.Intent{VMID: 100, Source: "n2", Target: "n1"})))
	check("during a second migration", "100 tap100i0 on vmbr0 arrived\n")
	n.Delete(model.GuestConfigKey("n2", 100))
	n.Put(model.GuestConfigKey("n1", 100), nic)
	n.Delete(intent)
	check("after the migration", "100 tap100i0 on vmbr0 arrived\n")
	(*n.Member.Filter.Arrived())[100] = time.Now().Add(-firewall.ArrivalPeriod)
	check("later", "100 tap100i0 on vmbr0\n")
}

func TestFirewallRulesAreDeletedAndClonedWithTheGuest(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	const rules = "[RULES]\nIN SSH(ACCEPT)\n"
	n.Put(state.GuestFirewallKey(100), rules)
	n.Put(state.GuestFirewallKey(200), "[OPTIONS]\nenable: 0\n") // left by an earlier guest
	testutil.Must(t, n.Run(n.Member.Backend.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 200, Full: true})))
	if got := n.Get(state.GuestFirewallKey(200)); got != rules {
		t.Errorf("the clone has\n%s", got)
	}
	testutil.Must(t, n.DestroyGuest(100))
	if got := n.Get(state.GuestFirewallKey(100)) + n.Get(state.GuestFirewallKey(200)); got != rules {
		t.Errorf("the remaining rules are\n%s", got)
	}
}
