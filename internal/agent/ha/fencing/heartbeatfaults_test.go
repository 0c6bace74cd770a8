package fencing_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/testutil"
)

// startHeartbeats starts a node's heartbeats on 127.0.3.1 and on the address cluster, with a port that the test
// reserves on 127.0.0.1.
func startHeartbeats(t *testing.T, cluster string) (*agenttest.Node, netip.AddrPort) {
	n := agenttest.NewNode(t)
	reserved := testutil.Value(net.ListenPacket("udp", "127.0.0.1:0"))(t)
	t.Cleanup(func() { reserved.Close() })
	own := netip.AddrPortFrom(netip.MustParseAddr("127.0.3.1"), uint16(reserved.LocalAddr().(*net.UDPAddr).Port))
	if !n.Member.Heartbeats.Begin(t.Context(), heartbeat.Config{
		Node: "n1", Boot: "b", Addrs: [2]netip.Addr{own.Addr(), netip.MustParseAddr(cluster)}, Port: own.Port(),
		StateDir: t.TempDir(), Source: n.Member.Heartbeats, Log: n.Member.Log,
	}) {
		t.Fatal("the heartbeats did not start")
	}
	t.Cleanup(n.Member.Heartbeats.Wait)
	return n, own
}

func hasMetric(n *agenttest.Node, pattern string) bool {
	w := httptest.NewRecorder()
	n.Member.Metrics.Metrics().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	return regexp.MustCompile(`(?m)^sauh_heartbeat_` + pattern + `$`).Match(w.Body.Bytes())
}

func TestDoctorAndTheMetricsShowANetworkWithoutHeartbeats(t *testing.T) {
	n, own := startHeartbeats(t, "192.0.2.1") // no interface has this address
	ended, cancel := context.WithCancel(t.Context())
	cancel() // makes doctor skip its checks of the host
	got := n.Member.Backend.Doctor.Examine(ended).Issues
	if len(got) != 1 || got[0].Code != doctor.HeartbeatLinkDown || !strings.HasPrefix(got[0].Text, "cluster network") {
		t.Errorf("doctor reports %q", got)
	}
	if !hasMetric(n, `link_up{network="cluster"} 0`) || !hasMetric(n, `link_up{network="management"} 1`) {
		t.Fatal("the metrics do not show which network is down")
	}
	conn := testutil.Value(net.Dial("udp", own.String()))(t)
	defer conn.Close()
	testutil.Value(conn.Write([]byte("hello")))(t)
	testutil.Eventually(t, "the datagram is counted", func() bool {
		return hasMetric(n, `rejected_total{reason="malformed"} 1`)
	})
}

func TestHeartbeatSendErrorIsReportedOnlyWhilePeerIsOnline(t *testing.T) {
	n, _ := startHeartbeats(t, "127.0.3.1")
	peerAt := func(address string) {
		peer := model.Node{Name: "n2", ID: 2, Mgmt: address, Cluster: address}
		n.Put(model.NodePrefix+"n2", string(state.MustJSON(peer)))
	}
	faults := func(online bool) []doctor.Issue {
		return n.Member.Heartbeats.Faults(func(string) bool { return online })
	}
	peerAt("::1") // an IPv4 socket cannot send there
	testutil.Eventually(t, "the error is reported", func() bool {
		got := faults(true)
		return len(got) == 1 && strings.HasPrefix(got[0].Text, "management network: cannot reach n2: ")
	})
	if got := faults(false); len(got) > 0 {
		t.Errorf("for a powered-off node: %q", got)
	}
	if !hasMetric(n, `send_errors_total [1-9]\d*`) || hasMetric(n, `link_up{network="cluster"} .`) {
		t.Error("the metrics lack the error, or have a network that is not used")
	}
	peerAt("127.0.0.1")
	testutil.Eventually(t, "the finding clears", func() bool { return len(faults(true)) == 0 })
}
