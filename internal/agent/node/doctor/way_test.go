package doctor

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"testing"

	core "sauh.dev/sauh/internal/core/doctor"

	"sauh.dev/sauh/internal/testutil"
)

// The loopback interface takes packets longer than IP has, so the longest that passes is the first of the usual lengths.
func TestAWayIsMeasuredAndThatToNobodyIsLost(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("echoes need root")
	}
	own := place{1, core.ClusterNetwork, "127.0.0.1"}
	walk := func(own place, to string) []core.Path {
		t.Helper()
		note, err := way(t.Context(), own, to, "n2")
		must(t, err)
		var n core.Node
		note(&n)
		return n.Paths
	}
	got := walk(own, "127.0.0.2")
	if len(got) != 1 || got[0].To != "n2" || got[0].Network != core.ClusterNetwork || got[0].Lost || got[0].RoundTrip <= 0 || got[0].MTU <= usualMTUs()[0] || got[0].Passes != usualMTUs()[0] {
		t.Errorf("the way to oneself: %+v", got)
	}
	if got := walk(own, "192.0.2.1"); len(got) != 1 || !got[0].Lost || got[0].Passes != 0 { // an address of nobody (RFC 5737)
		t.Errorf("the way to nobody: %+v", got)
	}
	if got := walk(place{0, core.Management, "192.0.2.1"}, "127.0.0.1"); got != nil {
		t.Errorf("from an address that this machine does not have: %+v", got)
	}
	if _, err := way(t.Context(), own, "n2", "n2"); err == nil {
		t.Error("a way to what is no address")
	}
}

func TestTheLongestPacketIsNoLongerThanTheInterfaceTakes(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("echoes need root")
	}
	home := netip.MustParseAddr("127.0.0.1")
	for _, mtu := range []int{1500, 1492, 600} {
		if got, err := longest(t.Context(), home, home, mtu); err != nil || got != mtu {
			t.Errorf("of %d bytes %d pass: %v", mtu, got, err)
		}
	}
}

// answering is a name server that knows nobody and says so with a code of DNS (RFC 1035).
func answering(t *testing.T, code byte) *net.Resolver {
	t.Helper()
	server, err := (&net.ListenConfig{}).ListenPacket(t.Context(), "udp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = server.Close() })
	go func() {
		for msg := make([]byte, 1500); ; {
			n, from, err := server.ReadFrom(msg)
			if err != nil {
				return
			}
			msg[2], msg[3] = msg[2]|0x80, code // the question is the answer
			_, _ = server.WriteTo(msg[:n], from)
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "udp", server.LocalAddr().String())
	}}
}

func TestANameServerThatKnowsNobodyIsNotSilent(t *testing.T) {
	const refuses, unknown = 2, 3
	for code, silent := range map[byte]bool{unknown: false, refuses: true} {
		// An address is a name that leads to itself, whoever is asked.
		m := Machine{Peer: Peer{"127.0.0.1", "127.0.0.1", "10.0.1.1"}, Peers: []Peer{{"n2.invalid.", "10.0.0.2", "10.0.1.2"}}, Resolver: answering(t, code)}
		var n core.Node
		for _, look := range []func(context.Context) (func(*core.Node), error){m.nameServers, m.names} {
			note, err := look(t.Context())
			must(t, err)
			note(&n)
		}
		if (n.NamesSilent != "") != silent {
			t.Errorf("code %d: name servers are silent: %q", code, n.NamesSilent)
		}
		if want := map[bool]int{false: 2, true: 1}[silent]; len(n.Names) != want {
			t.Fatalf("code %d: %+v", code, n.Names)
		}
		if own := n.Names[0]; !slices.Equal(own.Leads, []string{"127.0.0.1"}) || !slices.Equal(own.Known, []string{"127.0.0.1", "10.0.1.1"}) {
			t.Errorf("code %d: %+v", code, own)
		}
		if !silent && len(n.Names[1].Leads) > 0 {
			t.Errorf("nobody knows it: %+v", n.Names[1])
		}
	}
}
