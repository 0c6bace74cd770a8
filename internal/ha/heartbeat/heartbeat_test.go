package heartbeat_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	core "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// source is the Source of a test node.
type source struct {
	mu      sync.Mutex
	running []heartbeat.Guest
	members []heartbeat.Member
	keys    []heartbeat.Key
}

func (s *source) Running(context.Context) []heartbeat.Guest {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running
}

func (s *source) Members() []heartbeat.Member { return s.members }
func (s *source) Epoch() uint64               { return 3 }

func (s *source) Keys() []heartbeat.Key {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys
}

func (s *source) run(ids ...model.VMID) {
	var guests []heartbeat.Guest
	for _, id := range ids {
		guests = append(guests, heartbeat.Guest{VMID: id, Epoch: 3, Revision: 7, Since: sys.BootTime()})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = guests
}

func (s *source) setKeys(ids ...uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = nil
	for _, id := range ids {
		s.keys = append(s.keys, key(id))
	}
}

func key(id uint32) heartbeat.Key {
	return heartbeat.Key{ID: id, Secret: []byte(fmt.Sprintf("%032d", id))}
}

// node is a Service on its own loopback addresses.
type node struct {
	*heartbeat.Service
	*source
	cfg    heartbeat.Config
	cancel context.CancelFunc

	mu     sync.Mutex
	alarms []heartbeat.Alarm
}

func (n *node) reported() []heartbeat.Alarm {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.alarms
}

func (n *node) stop() {
	n.cancel()
	n.Wait()
}

func (n *node) start(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	b, err := heartbeat.Start(ctx, n.cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.Service, n.cancel = b, cancel
	t.Cleanup(n.stop)
}

// freePort reserves a UDP port for the test by holding it on 127.0.0.1, which no test node uses.
func freePort(t *testing.T) uint16 {
	t.Helper()
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return uint16(c.LocalAddr().(*net.UDPAddr).Port)
}

func member(i int) heartbeat.Member {
	return heartbeat.Member{Name: fmt.Sprintf("n%d", i), Addrs: [2]netip.Addr{
		netip.AddrFrom4([4]byte{127, 0, 1, byte(i)}), netip.AddrFrom4([4]byte{127, 0, 2, byte(i)}),
	}}
}

// cluster creates nodes without starting them.
func cluster(t *testing.T, count int) []*node {
	t.Helper()
	port := freePort(t)
	var members []heartbeat.Member
	var nodes []*node
	for i := range count {
		members = append(members, member(i+1))
	}
	for _, m := range members {
		n := &node{source: &source{members: members, keys: []heartbeat.Key{key(1)}}}
		n.cfg = heartbeat.Config{
			Node: m.Name, Boot: "boot of " + m.Name, Addrs: m.Addrs, Port: port,
			StateDir: filepath.Join(t.TempDir(), "state"),
			Source:   n.source, Log: slog.New(slog.DiscardHandler), OnAlarm: func(a heartbeat.Alarm) {
				n.mu.Lock()
				defer n.mu.Unlock()
				n.alarms = append(n.alarms, a)
			},
		}
		nodes = append(nodes, n)
	}
	return nodes
}

func hears(a *node, name string) func() bool {
	return func() bool {
		s, ok := a.HeartbeatAge(name)
		return ok && s.Ever && s.Networks[0] < time.Second && s.Networks[1] < time.Second
	}
}

func TestDoubleRunIsReportedSavedAndAcknowledged(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 3)
	for _, n := range nodes {
		n.start(t)
	}
	testutil.Eventually(t, "n1 hears n2 on both networks", hears(nodes[0], "n2"))
	testutil.Eventually(t, "n3 hears n2 on both networks", hears(nodes[2], "n2"))
	nodes[0].run(100, 101)
	nodes[1].run(100, 102)
	for _, n := range nodes { // both participants and observers
		testutil.Eventually(t, n.cfg.Node+" reports the double run", func() bool { return len(n.reported()) == 1 })
	}
	n3 := nodes[2]
	a := n3.reported()[0]
	if a.VMID != 100 || a.Runs[0].Node != "n1" || a.Runs[1].Node != "n2" || a.Runs[1].Epoch != 3 ||
		a.Runs[1].Revision != 7 || a.Observer != "n3" || a.At.IsZero() {
		t.Errorf("alarm: %+v", a)
	}
	nodes[1].run(102)

	n3.stop()
	n3.alarms = nil
	n3.start(t)
	if reported := n3.reported(); len(reported) != 1 || reported[0].ID != a.ID || !reported[0].At.Equal(a.At) {
		t.Fatalf("reported after a restart: %+v", reported)
	}
	testutil.Eventually(t, "n3 hears n1 after its restart", hears(n3, "n1"))
	testutil.Eventually(t, "n1 hears n3 after its restart", hears(nodes[0], "n3"))
	if err := n3.Acknowledge("nothing"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("acknowledging an unknown alarm: %v", err)
	}
	if err := n3.Acknowledge(a.ID); err != nil {
		t.Fatal(err)
	}
	n3.stop()
	n3.alarms = nil
	n3.start(t)
	if reported := n3.reported(); len(reported) != 0 || len(n3.Alarms()) != 0 {
		t.Errorf("reported after the acknowledgement and a restart: %+v", reported)
	}
}

func TestStrayGuestAlarmIsReportedAndSaved(t *testing.T) {
	n := cluster(t, 2)[0]
	n.start(t)
	n.ReportStray(core.Found{VMID: 100, Owner: "n2", Epoch: 3, Since: sys.BootTime()})
	reported := n.reported()
	if len(reported) != 1 || !reported[0].Found || reported[0].At.IsZero() {
		t.Fatalf("reported %+v", reported)
	}
	n.stop()
	n.alarms = nil
	n.start(t)
	if again := n.reported(); len(again) != 1 || again[0].ID != reported[0].ID || !again[0].Found {
		t.Errorf("after a restart %+v", again)
	}
}

func TestAlarmIsKeptIfSavingFails(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 2)
	n1 := nodes[0]
	if err := os.WriteFile(n1.cfg.StateDir, []byte("no directory"), 0o600); err != nil {
		t.Fatal(err)
	}
	// The path of the file cannot be resolved.
	if _, err := heartbeat.Start(t.Context(), n1.cfg); err == nil || !strings.Contains(err.Error(), "read alarms") {
		t.Fatalf("started with an unreadable state: %v", err)
	}
	if err := os.Remove(n1.cfg.StateDir); err != nil {
		t.Fatal(err)
	}
	for _, n := range nodes {
		n.start(t)
	}
	if err := os.WriteFile(n1.cfg.StateDir, []byte("no directory"), 0o600); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "n1 hears n2", hears(n1, "n2"))
	for _, n := range nodes {
		n.run(100)
	}
	testutil.Eventually(t, "n1 reports the double run though it cannot write", func() bool {
		return len(n1.reported()) == 1
	})
	nodes[1].run()
	if err := n1.Acknowledge(n1.reported()[0].ID); err == nil || len(n1.Alarms()) != 1 {
		t.Errorf("acknowledged with %v; %d alarms remain", err, len(n1.Alarms()))
	}
	if err := os.Remove(n1.cfg.StateDir); err != nil {
		t.Fatal(err)
	}
	testutil.Eventually(t, "the alarm is saved once writing works again", func() bool {
		data, err := os.ReadFile(filepath.Join(n1.cfg.StateDir, "double-runs.json"))
		var alarms []heartbeat.Alarm
		return err == nil && json.Unmarshal(data, &alarms) == nil && len(alarms) == 1
	})
}

func TestKeyRotationLosesNoHeartbeats(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 2)
	for _, n := range nodes {
		n.start(t)
	}
	testutil.Eventually(t, "n1 hears n2", hears(nodes[0], "n2"))
	for _, ids := range [][]uint32{{1, 2}, {2, 1}, {2}} { // accepted, put first, the old one dropped
		for _, n := range nodes {
			n.setKeys(ids...)
			seen := n.Counters().Accepted
			testutil.Eventually(t, "datagrams after the change", func() bool { return n.Counters().Accepted > seen+2 })
		}
	}
	for _, n := range nodes {
		if c := n.Counters(); c.UnknownKey+c.Forged > 0 {
			t.Errorf("%s: %+v", n.cfg.Node, c)
		}
	}
	nodes[1].setKeys(3)
	testutil.Eventually(t, "n1 counts datagrams signed with an unknown key", func() bool {
		return nodes[0].Counters().UnknownKey > 0
	})
	nodes[1].setKeys()
	testutil.Eventually(t, "n2 reports that it has no key", func() bool {
		return strings.Contains(nodes[1].Networks()[0].Err, "the cluster key is missing")
	})
}

func TestGarbageIsCountedAndHarmsNothing(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 2)
	for _, n := range nodes {
		n.start(t)
	}
	testutil.Eventually(t, "n1 hears n2", hears(nodes[0], "n2"))
	conn, err := net.Dial("udp", netip.AddrPortFrom(nodes[0].cfg.Addrs[0], nodes[0].cfg.Port).String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	forged := core.Seal(core.Message{From: "n2", To: "n1", Boot: "x"}, heartbeat.Key{ID: 1, Secret: []byte("wrong")})
	for _, data := range [][]byte{nil, []byte("hello"), make([]byte, 9000), forged} {
		if _, err := conn.Write(data); err != nil {
			t.Fatal(err)
		}
	}
	testutil.Eventually(t, "n1 counts them", func() bool {
		c := nodes[0].Counters()
		return c.Malformed == 3 && c.Forged == 1
	})
	if r, _ := nodes[0].Rejections(); !r.From.IsLoopback() || !strings.Contains(r.Reason, "cluster's key") {
		t.Errorf("the latest rejection is %+v", r)
	}
	testutil.Eventually(t, "n1 hears n2", hears(nodes[0], "n2"))
}

func TestBusyPortIsNamedInError(t *testing.T) {
	n := cluster(t, 1)[0]
	at := netip.AddrPortFrom(n.cfg.Addrs[1], n.cfg.Port).String()
	taken, err := net.ListenPacket("udp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	if _, err := heartbeat.Start(t.Context(), n.cfg); !errors.Is(err, model.ErrBusy) ||
		!strings.Contains(err.Error(), at) {
		t.Errorf("error %v, want it to report that %s is in use", err, at)
	}
	// The socket that could be opened was closed again.
	free, err := net.ListenPacket("udp", netip.AddrPortFrom(n.cfg.Addrs[0], n.cfg.Port).String())
	if err != nil {
		t.Fatal(err)
	}
	free.Close()
}

func TestWrongConfigurationsAreRefused(t *testing.T) {
	for name, invalidate := range map[string]func(*heartbeat.Config){
		"node":      func(c *heartbeat.Config) { c.Node = "N 1" },
		"boot":      func(c *heartbeat.Config) { c.Boot = "" },
		"mgmt":      func(c *heartbeat.Config) { c.Addrs[0] = netip.Addr{} },
		"state-dir": func(c *heartbeat.Config) { c.StateDir = "" },
		"source":    func(c *heartbeat.Config) { c.Source = nil },
	} {
		cfg := cluster(t, 1)[0].cfg
		invalidate(&cfg)
		if _, err := heartbeat.Start(t.Context(), cfg); !errors.Is(err, model.ErrInvalid) ||
			!strings.Contains(err.Error(), name+":") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHeartbeatsOnSingleNetwork(t *testing.T) {
	t.Parallel()
	nodes := cluster(t, 2)
	for _, n := range nodes {
		n.cfg.Addrs[1] = n.cfg.Addrs[0]
		n.members = []heartbeat.Member{member(1), member(2)}
		n.members[0].Addrs[1], n.members[1].Addrs[1] = n.members[0].Addrs[0], netip.Addr{}
		n.start(t)
	}
	testutil.Eventually(t, "n1 hears n2", func() bool {
		s, _ := nodes[0].HeartbeatAge("n2")
		return s.Ever && s.Any < time.Second
	})
	if s := nodes[0].Networks()[1]; s.Addr.IsValid() || s.Listening || s.Err != "" {
		t.Errorf("the second network: %+v", s)
	}
	if c := nodes[0].Counters(); c.Foreign+c.Stale > 0 {
		t.Errorf("counters: %+v", c)
	}
}
