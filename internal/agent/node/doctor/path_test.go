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

// The loopback MTU exceeds the maximum IP packet size, so the result is the first common MTU.
func TestPathIsMeasuredOrReportedLost(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("ICMP echo needs root")
	}
	own := endpoint{1, core.ClusterNetwork, "127.0.0.1"}
	walk := func(own endpoint, to string) []core.Path {
		t.Helper()
		record, err := checkPath(t.Context(), own, to, "n2")
		must(t, err)
		var n core.Node
		record(&n)
		return n.Paths
	}
	got := walk(own, "127.0.0.2")
	if len(got) != 1 || got[0].To != "n2" || got[0].Network != core.ClusterNetwork || got[0].Lost ||
		got[0].RoundTrip <= 0 || got[0].MTU <= usualMTUs()[0] || got[0].LargestReply != usualMTUs()[0] {
		t.Errorf("the loopback path: %+v", got)
	}
	// a documentation address (RFC 5737)
	if got := walk(own, "192.0.2.1"); len(got) != 1 || !got[0].Lost || got[0].LargestReply != 0 {
		t.Errorf("the path to an unused address: %+v", got)
	}
	if got := walk(endpoint{0, core.Management, "192.0.2.1"}, "127.0.0.1"); got != nil {
		t.Errorf("from an address that this machine does not have: %+v", got)
	}
	if _, err := checkPath(t.Context(), own, "n2", "n2"); err == nil {
		t.Error("no error for an invalid address")
	}
}

func TestPathMTUDoesNotExceedInterfaceMTU(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("ICMP echo needs root")
	}
	home := netip.MustParseAddr("127.0.0.1")
	for _, mtu := range []int{1500, 1492, 600} {
		if got, err := pathMTU(t.Context(), home, home, mtu); err != nil || got != mtu {
			t.Errorf("MTU %d: %d bytes pass: %v", mtu, got, err)
		}
	}
}

// fakeResolver returns a resolver whose name server responds to every query with the given response code (RFC 1035).
func fakeResolver(t *testing.T, code byte) *net.Resolver {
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
			msg[2], msg[3] = msg[2]|0x80, code // turn the query into the response
			_, _ = server.WriteTo(msg[:n], from)
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "udp", server.LocalAddr().String())
	}}
}

func TestNXDOMAINCountsAsResponse(t *testing.T) {
	const refuses, unknown = 2, 3
	for code, noResponse := range map[byte]bool{unknown: false, refuses: true} {
		// An address resolves to itself without a name server.
		m := Machine{
			Peer: Peer{"127.0.0.1", "127.0.0.1", "10.0.1.1"}, Peers: []Peer{{"n2.invalid.", "10.0.0.2", "10.0.1.2"}},
			Resolver: fakeResolver(t, code),
		}
		var n core.Node
		for _, probe := range []func(context.Context) (func(*core.Node), error){m.nameServers, m.names} {
			record, err := probe(t.Context())
			must(t, err)
			record(&n)
		}
		if (n.DNSError != "") != noResponse {
			t.Errorf("code %d: name servers are unresponsive: %q", code, n.DNSError)
		}
		if want := map[bool]int{false: 2, true: 1}[noResponse]; len(n.Names) != want {
			t.Fatalf("code %d: %+v", code, n.Names)
		}
		if own := n.Names[0]; !slices.Equal(own.Resolved, []string{"127.0.0.1"}) ||
			!slices.Equal(own.Known, []string{"127.0.0.1", "10.0.1.1"}) {
			t.Errorf("code %d: %+v", code, own)
		}
		if !noResponse && len(n.Names[1].Resolved) > 0 {
			t.Errorf("an unknown name: %+v", n.Names[1])
		}
	}
}
