package floating_test

import (
	"net/netip"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestDecide(t *testing.T) {
	timing := floating.TimingOf(lease.DefaultParams())
	type view = floating.View
	ready, drained := []floating.Rank{floating.Ready}, []floating.Rank{floating.Drained, floating.Unable}
	for name, c := range map[string]struct {
		view view
		want floating.Action
	}{
		"free": {view{Others: ready}, floating.Take},
		"held": {
			view{Holder: "n2", SinceRenewal: timing.TakeoverDelay - time.Millisecond}, floating.Wait,
		},
		"expired": {view{Holder: "n2", SinceRenewal: timing.TakeoverDelay}, floating.Take},
		"powered off": {
			view{Holder: "n2", HolderLive: model.Live{Fenced: true}}, floating.Take,
		},
		"only blocklisted": {
			view{Holder: "n2", HolderLive: model.Live{Fenced: true, Covers: "100"}}, floating.Wait,
		},
		"mine":              {view{Holder: "n1", Owned: true, Others: ready}, floating.Hold},
		"possibly released": {view{Holder: "n1"}, floating.Take},
		"drained": {
			view{Holder: "n1", Owned: true, Own: floating.Drained, Others: ready}, floating.Release,
		},
		"all drained": {
			view{Holder: "n1", Owned: true, Own: floating.Drained, Others: drained}, floating.Hold,
		},
		"free, but another node is preferred": {view{Own: floating.ClusterNetworkOnly, Others: drained}, floating.Wait},
		"no carrier": {
			view{Holder: "n1", Owned: true, Own: floating.Unable}, floating.Release,
		},
	} {
		c.view.Self = "n1"
		if got := floating.Decide(c.view, timing); got != c.want {
			t.Errorf("%s: got action %d, want %d", name, got, c.want)
		}
	}
}

func TestAddressToleratesLateRenewalsAndMovesBeforeGuests(t *testing.T) {
	for _, profile := range []string{lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow} {
		p := testutil.Value(lease.Profile(profile))(t)
		timing := floating.TimingOf(p)
		if timing.Hold-time.Second < 3*p.Renew || timing.TakeoverDelay <= timing.Hold+time.Second ||
			timing.TakeoverDelay >= p.Lease {
			t.Errorf("%s: %+v", profile, timing)
		}
	}
}

func TestInvalidAddressesAreRejected(t *testing.T) {
	subnet := netip.MustParsePrefix("10.0.0.0/24")
	nodes := []model.Node{
		{Name: "n1", Mgmt: "10.0.0.1", Aliases: "10.0.0.7"}, {Name: "w", Mgmt: "10.9.0.1", Witness: true},
	}
	for text, want := range map[string]string{
		"": "not an IP address", "10.0.0.9/33": "not an IP address", "10.0.1.9/24": "outside", "fd00::9": "outside",
		"::ffff:10.0.0.9": "outside", "10.0.0.9/16": "use 10.0.0.9/24", "10.0.0.0/24": "network or broadcast",
		"10.0.0.255": "network or broadcast", "10.0.0.1": "belongs to node n1", "10.0.0.7": "belongs to node n1",
	} {
		_, err := floating.ParseAddress(text, subnet, nodes)
		testutil.WantErrorWith(t, err, model.ErrInvalid, want)
	}
	if got, err := floating.ParseAddress("10.0.0.9", subnet, nodes); err != nil || got.String() != "10.0.0.9/24" {
		t.Errorf("got %v, %v", got, err)
	}
	_, err := floating.ParseAddress("10.0.0.9", subnet, append(nodes, model.Node{Name: "far", Mgmt: "10.9.0.2"}))
	testutil.WantErrorWith(t, err, model.ErrInvalid, "node far")
}
