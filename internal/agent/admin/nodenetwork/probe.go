package nodenetwork

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/host/ifupdown"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
)

// Target is an address or a storage that must stay reachable during the trial of a new network configuration. Otherwise
// the change is rolled back.
type Target struct {
	Name string
	// From is invalid if the kernel chooses the source address.
	From, To netip.Addr
	// Ping is the size of an ICMP echo request. With 0, the probe is a new TCP connection to the API port.
	Ping int
	// storage is set instead of the addresses. It must pass a probe that starts after since.
	storage string
	since   time.Time
}

// smallPing is the size of an ordinary ping.
const smallPing = 84

// addressesOf returns the management and the cluster address of a node.
func addressesOf(n model.Node) [2]netip.Addr {
	mgmt, _ := netip.ParseAddr(n.Mgmt)
	cluster, _ := netip.ParseAddr(n.Cluster)
	return [2]netip.Addr{mgmt, cluster}
}

func (s *Service) ownAddresses() [2]netip.Addr {
	for _, n := range s.Nodes() {
		if n.Name == s.Node {
			return addressesOf(n)
		}
	}
	return [2]netip.Addr{}
}

// targets returns every node on each network, and the gateways that the change keeps. This node is among them, which
// shows that it still has its addresses. The store's connections cannot replace these probes: multipath TCP hides the
// loss of one network.
func (s *Service) targets(f files) []Target {
	var out []Target
	own := s.ownAddresses()
	for _, n := range s.Nodes() {
		for i, to := range addressesOf(n) {
			if !to.IsValid() || !own[i].IsValid() || i == 1 && own[0] == own[1] && n.Mgmt == n.Cluster {
				continue
			}
			name := fmt.Sprintf("%s on the %s network (%s)", n.Name, []string{"management", "cluster"}[i], to)
			out = append(out, Target{Name: name, From: own[i], To: to})
			if mtu := s.Machine.MTU(own[i]); mtu > 0 && n.Name != s.Node {
				out = append(out, Target{Name: name + " with full-size packets", From: own[i], To: to, Ping: mtu})
			}
		}
	}
	for _, i := range f.staged.Started() {
		for _, g := range i.Gateways {
			if !g.IsLinkLocalUnicast() { // its zone may change
				out = append(out, Target{Name: "the gateway " + g.String(), To: g, Ping: smallPing})
			}
		}
	}
	return out
}

// announce updates the neighbors' tables, since a reload can move an address to another MAC address. It covers only
// the saved configuration: a new address may be another machine's, whose traffic it would divert.
func (s *Service) announce(saved *netconf.Config) {
	for _, i := range saved.Started() {
		for _, a := range i.Addresses {
			s.Machine.Announce(a.Addr())
		}
	}
}

// storageTimeout is how long a storage that works may need for a new probe.
const storageTimeout = 4 * time.Second

// workingStorages separates the storages that pass a new probe from the others.
func (s *Service) workingStorages(ctx context.Context) (up, down []Target) {
	began := time.Now()
	for _, name := range slices.Sorted(maps.Keys(s.Storages())) {
		up = append(up, Target{Name: "the storage " + name, storage: name, since: began})
	}
	down = s.await(ctx, up, storageTimeout, func() {})
	return without(up, down), down
}

// await probes until all targets have answered or the time is up, and returns those that have not. It calls
// prepare before each round.
func (s *Service) await(ctx context.Context, targets []Target, limit time.Duration, prepare func()) []Target {
	for end := time.Now().Add(limit); ; wait.Sleep(ctx, s.Lease.Lease/40) {
		prepare()
		if targets = s.unreachable(ctx, targets); len(targets) == 0 || ctx.Err() != nil || time.Now().After(end) {
			return targets
		}
	}
}

func without(all, some []Target) []Target {
	return slices.DeleteFunc(slices.Clone(all), func(t Target) bool { return slices.Contains(some, t) })
}

// withSince returns copies of the targets for which only storage probes that start after at count.
func withSince(targets []Target, at time.Time) []Target {
	out := slices.Clone(targets)
	for i := range out {
		out[i].since = at
	}
	return out
}

// unreachable probes all targets at once, and returns those that do not answer.
func (s *Service) unreachable(ctx context.Context, targets []Target) []Target {
	ctx, cancel := context.WithTimeout(ctx, s.Lease.Lease/20)
	defer cancel()
	answered := make([]bool, len(targets))
	var wg sync.WaitGroup
	for i, t := range targets {
		if t.storage != "" {
			probed, used := s.Storages()[t.storage]
			answered[i] = !used || !probed.Before(t.since)
			continue
		}
		if mtu := s.Machine.MTU(t.From); mtu > 0 {
			t.Ping = min(t.Ping, mtu) // the change may lower the MTU
		}
		wg.Go(func() { answered[i] = s.Machine.Probe(ctx, t) })
	}
	wg.Wait()
	var out []Target
	for i, t := range targets {
		if !answered[i] {
			out = append(out, t)
		}
	}
	return out
}

// reachable returns the targets that answer in one of two rounds, so that one lost packet does not exempt a target from
// the trial.
func (s *Service) reachable(ctx context.Context, targets []Target) (up, down []Target) {
	down = s.unreachable(ctx, s.unreachable(ctx, targets))
	return without(targets, down), down
}

// names returns the targets' names, one per address or storage.
func names(targets []Target) []string {
	var out []string
	for _, t := range slices.CompactFunc(slices.Clone(targets), func(a, b Target) bool {
		return a.To == b.To && a.storage == b.storage
	}) {
		out = append(out, t.Name)
	}
	return out
}

// kernel is the real [Machine].
type kernel struct{ ifupdown.System }

func (kernel) Host(ctx context.Context) (netconf.Host, error) { return ifupdown.Host(ctx) }

// Announce ignores errors: the address may be gone or its link down, and the probes decide whether that matters.
func (kernel) Announce(addr netip.Addr) { _ = network.Announce(addr) }

func (kernel) MTU(addr netip.Addr) int {
	if !addr.IsValid() {
		return 0
	}
	place, _ := network.LookupAddress(addr)
	return place.MTU
}

func (k kernel) Probe(ctx context.Context, t Target) bool {
	switch {
	case t.From.IsValid() && k.MTU(t.From) == 0:
		return false // ip_nonlocal_bind would allow the bind
	case t.Ping > 0:
		if !t.From.IsValid() {
			t.From = netip.PrefixFrom(t.To, 0).Masked().Addr()
		}
		_, err := network.Echo(ctx, t.From, t.To, t.Ping)
		return err == nil
	}
	d := net.Dialer{LocalAddr: net.TCPAddrFromAddrPort(netip.AddrPortFrom(t.From, 0))}
	d.SetMultipathTCP(false)
	conn, err := d.DialContext(ctx, "tcp", net.JoinHostPort(t.To.String(), peer.APIPort))
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED) // the node answers, although its agent is not running
	}
	defer conn.Close()
	return carriesFullSegments(ctx, conn)
}

// segmentSize returns the payload of the largest segment that both nodes' MTUs allow.
func segmentSize(conn net.Conn) int {
	size := 10_000 // more than a jumbo frame
	if c, ok := conn.(syscall.Conn); ok {
		if raw, err := c.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) {
				if mss, err := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG); err == nil {
					size = min(size, mss)
				}
			})
		}
	}
	return size
}

// carriesFullSegments sends one segment of the largest size, which shows whether the switches carry a raised MTU. More
// data would be sent as one offloaded packet, which virtual switches pass whatever their MTU. The peer closes the
// connection when it reads the segment, which is not a valid request.
func carriesFullSegments(ctx context.Context, conn net.Conn) bool {
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Now()) })()
	_, err := conn.Write(make([]byte, segmentSize(conn)))
	if err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return !errors.Is(err, os.ErrDeadlineExceeded)
}
