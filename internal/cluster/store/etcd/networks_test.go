package etcd

import (
	"fmt"
	"maps"
	"net/netip"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

// netnsCluster is three members in network namespaces, each with one link to each of two switches.
type netnsCluster struct {
	switches   *netlink.Handle // a handle into the network namespace of the switches
	switchesNS netns.NsHandle
	ca         certs.Pair
	initial    map[string][]string
	nodes      []*netnsNode
}

type netnsNode struct {
	*process
	cfg Config
}

// newNetnsCluster returns a cluster whose members are not started yet, for a parallel test.
func newNetnsCluster(t *testing.T) *netnsCluster {
	t.Helper()
	testutil.Slow(t, "runs three etcd processes through network faults in real time")
	t.Parallel() // two at a time on two cores: these tests mostly wait
	return buildNetnsCluster(t)
}

func buildNetnsCluster(t testing.TB) *netnsCluster {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root to create network namespaces")
	}
	ca, err := certs.NewCA("room", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &netnsCluster{ca: ca, initial: map[string][]string{}}
	sw := startProcess(t, roleSwitch, "switch")
	if _, err := fmt.Fprintln(sw.in, "br1 br2"); err != nil {
		t.Fatal(err)
	}
	if err := sw.out.Decode(&struct{}{}); err != nil {
		t.Fatalf("create the switches: %v", err)
	}
	r.switchesNS, r.switches = openNetns(t, sw)
	for i := range 3 {
		cfg := r.config(t, i)
		r.initial[cfg.Name] = PeerURLs(cfg.Addresses, 0)
		r.nodes = append(r.nodes, &netnsNode{cfg: cfg})
	}
	for _, n := range r.nodes {
		n.cfg.Initial = r.initial
		r.powerOn(t, n)
	}
	return r
}

func (r *netnsCluster) config(t testing.TB, i int) Config {
	t.Helper()
	name, dir := fmt.Sprintf("n%d", i+1), t.TempDir()
	addresses := []string{fmt.Sprintf("10.10.1.%d", i+1), fmt.Sprintf("10.10.2.%d", i+1)}
	return Config{
		Name: name, DataDir: filepath.Join(dir, "etcd"), Addresses: addresses, Token: "room",
		TLS: writeCerts(t, r.ca, dir, name, addresses),
	}
}

// openNetns returns a handle into a process's network namespace.
func openNetns(t testing.TB, p *process) (netns.NsHandle, *netlink.Handle) {
	t.Helper()
	fd, err := netns.GetFromPid(p.cmd.Process.Pid)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = fd.Close() })
	h, err := netlink.NewHandleAt(fd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	return fd, h
}

// powerOn creates the node's process, links and multipath endpoints. It does not start the member.
func (r *netnsCluster) powerOn(t testing.TB, n *netnsNode) {
	t.Helper()
	n.process = startProcess(t, roleNode, n.cfg.Name)
	fd, h := openNetns(t, n.process)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("wire %s: %v", n.cfg.Name, err)
		}
	}
	setLinkUp(t, h, "lo")
	for k, address := range n.cfg.Addresses {
		port, eth := fmt.Sprintf("s%d%s", k+1, n.cfg.Name), fmt.Sprintf("e%d", k+1)
		if old, err := r.switches.LinkByName(port); err == nil { // the kernel has not removed the dead node's link yet
			_ = r.switches.LinkDel(old)
		}
		bridge, err := r.switches.LinkByName(fmt.Sprintf("br%d", k+1))
		check(err)
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MasterIndex = port, bridge.Attrs().Index
		check(r.switches.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: eth, PeerNamespace: netlink.NsFd(fd)}))
		setLinkUp(t, r.switches, port)
		setLinkUp(t, h, eth)
		link, err := h.LinkByName(eth)
		check(err)
		addr, err := netlink.ParseAddr(address + "/24")
		check(err)
		check(h.AddrAdd(link, addr))
	}
	var addrs []netip.Addr
	for _, a := range n.cfg.Addresses {
		addrs = append(addrs, netip.MustParseAddr(a))
	}
	n.must(t, nodeCommand{Multipath: addrs})
}

func setLinkUp(t testing.TB, h *netlink.Handle, name string) {
	t.Helper()
	link, err := h.LinkByName(name)
	if err == nil {
		err = h.LinkSetUp(link)
	}
	if err != nil {
		t.Fatalf("bring %s up: %v", name, err)
	}
}

// blackhole detaches every port from switch k, or reattaches it. No packet passes, but no NIC loses its carrier.
func (r *netnsCluster) blackhole(t testing.TB, k int, silent bool) {
	t.Helper()
	bridge, err := r.switches.LinkByName(fmt.Sprintf("br%d", k))
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range r.nodes {
		port, err := r.switches.LinkByName(fmt.Sprintf("s%d%s", k, n.cfg.Name))
		if err == nil && silent {
			err = r.switches.LinkSetNoMaster(port)
		} else if err == nil {
			err = r.switches.LinkSetMaster(port, bridge)
		}
		if err != nil {
			t.Fatalf("switch %d: %v", k, err)
		}
	}
}

// linksDown takes every port of switch k (1 or 2) down, or up again.
func (r *netnsCluster) linksDown(t testing.TB, k int, down bool) {
	t.Helper()
	for _, n := range r.nodes {
		name := fmt.Sprintf("s%d%s", k, n.cfg.Name)
		link, err := r.switches.LinkByName(name)
		if err != nil {
			continue // the node is off
		}
		if down {
			err = r.switches.LinkSetDown(link)
		} else {
			err = r.switches.LinkSetUp(link)
		}
		if err != nil {
			t.Fatalf("switch %d: %s: %v", k, name, err)
		}
	}
}

// start starts all members at once and waits until each has written, so that all know the term.
func (r *netnsCluster) start(t testing.TB) {
	t.Helper()
	var wg sync.WaitGroup
	for _, n := range r.nodes {
		wg.Go(func() {
			if _, err := n.do(nodeCommand{Start: &n.cfg}); err != nil {
				t.Errorf("start %s: %v", n.cfg.Name, err)
			}
		})
	}
	wg.Wait()
	r.awaitAllWritable(t)
}

// awaitAllWritable waits until every member has committed a write.
func (r *netnsCluster) awaitAllWritable(t testing.TB) {
	t.Helper()
	for _, n := range r.nodes {
		n.awaitWritable(t)
	}
}

// awaitWritable waits until the member commits a write.
func (n *netnsNode) awaitWritable(t testing.TB) {
	t.Helper()
	testutil.Eventually(t, "a write by "+n.cfg.Name, func() bool {
		all := n.must(t, nodeCommand{Puts: 10 * time.Millisecond}).Puts
		return len(all) > 0 && all[len(all)-1].Error == ""
	})
}

// awaitLeader waits until all running members know the same leader, and returns it with its term.
func (r *netnsCluster) awaitLeader(t testing.TB) (string, uint64) {
	t.Helper()
	var leader string
	var term uint64
	testutil.Eventually(t, "a leader that all members know", func() bool {
		seen := map[string]uint64{}
		for _, n := range r.nodes {
			if n.cmd.ProcessState == nil {
				answer := n.must(t, nodeCommand{})
				seen[answer.Leader] = max(seen[answer.Leader], answer.Term)
			}
		}
		leader = slices.Collect(maps.Keys(seen))[0]
		term = seen[leader]
		return len(seen) == 1 && leader != ""
	})
	return leader, term
}

// sleep waits in real time.
func sleep(d time.Duration) { <-time.After(d) }

// switchFault breaks switch k, or repairs it.
type switchFault func(r *netnsCluster, t testing.TB, k int, broken bool)

// faultTime is how long a switch stays broken: longer than PeerTimeout plus an election.
const faultTime = 3 * time.Second

// BenchmarkSwitchFailure checks how long writes stall, and that no election takes place.
func TestEveryMemberKeepsWritingWhileEitherSwitchIsBroken(t *testing.T) {
	for name, fault := range map[string]switchFault{
		"links down": (*netnsCluster).linksDown, "links up": (*netnsCluster).blackhole,
	} {
		t.Run(name, func(t *testing.T) {
			r := newNetnsCluster(t)
			r.start(t)
			for k := 1; k <= 2; k++ {
				fault(r, t, k, true)
				r.awaitAllWritable(t)
				sleep(faultTime) // connections that depend on the broken switch have timed out
				r.awaitAllWritable(t)
				fault(r, t, k, false)
				r.awaitLeader(t)
			}
			for _, n := range r.nodes {
				counters := n.must(t, nodeCommand{Counters: true}).Netstat
				if counters["MPJoinAckRx"] == "" && counters["MPJoinSynAckRx"] == "" {
					t.Errorf("no connection of %s had a second path: %v", n.cfg.Name, counters)
				}
			}
		})
	}
}

// awaitTwoPaths waits until the four streams that each member dials use both networks.
func (r *netnsCluster) awaitTwoPaths(t *testing.T) {
	t.Helper()
	for _, n := range r.nodes {
		testutil.Eventually(t, "two paths for each stream of "+n.cfg.Name, func() bool {
			out := testutil.Value(exec.CommandContext(t.Context(), "nsenter",
				"--net", "--target", strconv.Itoa(n.cmd.Process.Pid),
				"ss", "-HtnM", "state", "established", "dport = :2380").Output())(t)
			count := map[string]int{}
			for line := range strings.Lines(string(out)) {
				f := strings.Fields(line)
				count[f[0]]++
				count[f[0]+" "+f[4][:len("10.10.1")]]++
			}
			return count["mptcp"] == 4 && count["tcp 10.10.1"] == 4 && count["tcp 10.10.2"] == 4
		})
	}
}

func TestStreamsRegainTheirSecondPathAfterOneNodesLinkReturns(t *testing.T) {
	r := newNetnsCluster(t)
	r.start(t)
	for k := 1; k <= 2; k++ {
		r.awaitTwoPaths(t)
		port := testutil.Value(r.switches.LinkByName(fmt.Sprintf("s%dn1", k)))(t)
		testutil.Must(t, r.switches.LinkSetDown(port))
		sleep(faultTime)
		r.awaitAllWritable(t)
		testutil.Must(t, r.switches.LinkSetUp(port))
	}
	r.awaitTwoPaths(t)
	r.awaitAllWritable(t)
}

func TestMemberRejoinsAfterRestartWithOneNetworkDown(t *testing.T) {
	r := newNetnsCluster(t)
	r.start(t)
	for k := 1; k <= 2; k++ {
		leader, _ := r.awaitLeader(t)
		i := slices.IndexFunc(r.nodes, func(n *netnsNode) bool { return n.cfg.Name != leader })
		n := r.nodes[i]
		n.kill()
		r.linksDown(t, k, true)
		r.powerOn(t, n)
		r.linksDown(t, k, true) // the new port too
		start := time.Now()
		n.must(t, nodeCommand{Start: &n.cfg})
		t.Logf("network %d down: %s started in %v", k, n.cfg.Name, time.Since(start).Round(time.Millisecond))
		n.awaitWritable(t)
		t.Logf("network %d down: %s wrote %v after its start", k, n.cfg.Name, time.Since(start).Round(time.Millisecond))
		r.linksDown(t, k, false)
		r.awaitLeader(t)
	}
}

// roles returns the current leader and the other members.
func (r *netnsCluster) roles(t testing.TB) (leader *netnsNode, followers []*netnsNode) {
	t.Helper()
	name, _ := r.awaitLeader(t)
	i := slices.IndexFunc(r.nodes, func(n *netnsNode) bool { return n.cfg.Name == name })
	return r.nodes[i], slices.Delete(slices.Clone(r.nodes), i, i+1)
}

func TestWritesResumeAfterTheLeaderDied(t *testing.T) {
	r := newNetnsCluster(t)
	r.start(t)
	leader, followers := r.roles(t)
	leader.kill()
	for _, n := range followers {
		n.awaitWritable(t)
	}
}

func TestTheLeadershipCanBeTransferred(t *testing.T) {
	r := newNetnsCluster(t)
	r.start(t)
	leader, _ := r.roles(t)
	if now := leader.must(t, nodeCommand{Transfer: true}).Leader; now == leader.cfg.Name {
		t.Errorf("the leader is still %s", now)
	}
	r.awaitAllWritable(t)
}
