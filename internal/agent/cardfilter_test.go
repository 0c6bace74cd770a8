package agent

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// filters has the node's filter note in words what it wants of the kernel, and answer with err.
func (n *node) filters(err *error) *string {
	said := new(string)
	n.m.filter.set = func(_ context.Context, cluster *firewall.File, guests []firewall.Guest) error {
		var b strings.Builder
		for _, g := range firewall.Filtered(cluster, guests) {
			fmt.Fprintf(&b, "%s", g.VMID)
			for _, c := range g.Cards {
				fmt.Fprintf(&b, " %s on %s", c.Tap, c.Bridge)
			}
			if g.File == nil {
				b.WriteString(" closed")
			}
			if g.Arrived {
				b.WriteString(" arrived")
			}
			b.WriteString("\n")
		}
		*said = b.String()
		return *err
	}
	return said
}

func TestTheCardsWithAFirewallAreFilteredAsTheFilesSay(t *testing.T) {
	n := newNode(t)
	var fails error
	wanted := n.filters(&fails)
	const on = "[OPTIONS]\nenable: 1\n"
	n.put(model.GuestConfigKey("n1", 100), "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\nnet1: virtio=BC:24:11:00:00:02,bridge=vmbr0\n"+
		"\n[PENDING]\nnet2: virtio=BC:24:11:00:00:03,bridge=vmbr1,firewall=1\n")
	n.put(model.GuestConfigKey("n1", 101), "net0: virtio=BC:24:11:00:01:01,bridge=vmbr0,firewall=1\n")
	n.put(model.GuestConfigKey("n1", 102), "net0: virtio=BC:24:11:00:02:01,bridge=vmbr0,firewall=1\n")
	n.put(model.GuestConfigKey("n2", 103), "net0: virtio=BC:24:11:00:03:01,bridge=vmbr0,firewall=1\n")
	n.put(guestFirewallKey(100), on)
	n.put(guestFirewallKey(101), on+"[RULES]\nGROUP web\n")
	n.put(guestFirewallKey(103), on)
	for _, c := range []struct{ cluster, want string }{
		{"", ""},
		{on + "[group web]\n", "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0\n"},
		{on, "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0 closed\n"},
	} {
		n.put(clusterFirewallKey, c.cluster)
		must(t, n.m.filter.ready(t.Context(), 100))
		if *wanted != c.want {
			t.Errorf("with cluster.fw\n%sit is\n%swant\n%s", c.cluster, *wanted, c.want)
		}
	}
	n.put(model.GuestConfigKey("n1", 100), "cores: many\n")
	must(t, n.m.filter.ready(t.Context(), 101))
	if want := "100 tap100i0 on vmbr0 tap100i2 on vmbr1\n101 tap101i0 on vmbr0 closed\n"; *wanted != want {
		t.Errorf("with a guest's file that cannot be read it is\n%swant\n%s", *wanted, want)
	}
}

// From before its first packet here until its connections are known, a guest that moves has rules that let them go on.
func TestTheRulesAreThereBeforeAGuestThatMoves(t *testing.T) {
	n := newNode(t)
	var fails error
	wanted := n.filters(&fails)
	const on, card = "[OPTIONS]\nenable: 1\n", "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1\n"
	n.put(clusterFirewallKey, on)
	n.put(guestFirewallKey(100), on)
	look := func(what, want string) {
		t.Helper()
		must(t, n.m.filter.ready(t.Context(), 100))
		if *wanted != want {
			t.Errorf("%s: %q, want %q", what, *wanted, want)
		}
	}
	n.put(model.GuestConfigKey("n2", 100), card)
	look("on another node", "")
	intent := model.IntentPrefix + "100"
	n.put(intent, string(mustJSON(model.Intent{VMID: 100, Source: "n2", Target: "n1"})))
	look("on its way", "100 tap100i0 on vmbr0 arrived\n")
	n.delete(intent)
	look("when it stays there", "")
	n.put(intent, string(mustJSON(model.Intent{VMID: 100, Source: "n2", Target: "n1"})))
	look("on its way again", "100 tap100i0 on vmbr0 arrived\n")
	n.delete(model.GuestConfigKey("n2", 100))
	n.put(model.GuestConfigKey("n1", 100), card)
	n.delete(intent)
	look("when it is here", "100 tap100i0 on vmbr0 arrived\n")
	n.m.filter.arrived[100] = time.Now().Add(-arrivalLasts)
	look("later", "100 tap100i0 on vmbr0\n")
}

func TestAGuestsRulesGoWithItAndComeWithItsClone(t *testing.T) {
	n, _, _ := startNode(t)
	const rules = "[RULES]\nIN SSH(ACCEPT)\n"
	n.put(guestFirewallKey(100), rules)
	n.put(guestFirewallKey(200), "[OPTIONS]\nenable: 0\n") // left by another one
	must(t, n.run(n.m.roles.Disks.Clone(t.Context(), 100, api.CloneRequest{NewID: 200, Full: true})))
	if got := n.get(guestFirewallKey(200)); got != rules {
		t.Errorf("the clone has\n%s", got)
	}
	must(t, n.destroyGuest(100))
	if got := n.get(guestFirewallKey(100)) + n.get(guestFirewallKey(200)); got != rules {
		t.Errorf("left is\n%s", got)
	}
}
