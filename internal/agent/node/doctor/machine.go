package doctor

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/cluster/certs"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/ha/health"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// Peer is a node with its addresses in the two networks.
type Peer struct{ Name, Mgmt, Cluster string }

// Machine is this machine, and the nodes to which it should have a way.
type Machine struct {
	Peer
	Peers []Peer
	// State is the directory in which the agent keeps the store. Probe is the command that tries a disk, to which that and a name are added, see
	// health.Serve; nil tries none. Lock is the file by which there is one such process at the most.
	State, Lock string
	Probe       []string
	// CA, Cert and Key are the files with the node's certificate; "" if it has none.
	CA, Cert, Key string
	// Own is the file of a certificate that somebody may have given the node for browsers, as of certs.LoadOwn; "" for none.
	Own string
	// Resolver answers for names; nil is the one that the machine has.
	Resolver *net.Resolver
}

// Looks are what there is to look at.
func (m Machine) Looks() []Look {
	looks := []Look{
		{"clock", clock},
		{"name servers", m.nameServers},
		{"names", m.names},
		{"disk of " + m.State, m.disk},
	}
	for _, own := range m.inNetworks() {
		looks = append(looks, Look{"address " + own.address, own.look})
		for _, p := range m.Peers {
			to := p.inNetworks()[own.index]
			looks = append(looks, Look{fmt.Sprintf("connection to %s on the %s network", p.Name, own.network), func(ctx context.Context) (func(*core.Node), error) {
				return way(ctx, own, to.address, p.Name)
			}})
		}
	}
	if m.Cert != "" {
		looks = append(looks, Look{"node certificate", m.certificate})
	}
	if m.Own != "" {
		looks = append(looks, Look{"custom certificate", m.ownCertificate})
	}
	return looks
}

// place is an address in one of the networks.
type place struct {
	index            int
	network, address string
}

func (p Peer) inNetworks() []place {
	return []place{{0, core.Management, p.Mgmt}, {1, core.ClusterNetwork, p.Cluster}}
}

// clock asks chrony, and where there is none the kernel, which every such program tells.
func clock(ctx context.Context) (func(*core.Node), error) {
	out, err := sys.Output(ctx, "chronyc", "-c", "-n", "tracking")
	if err == nil {
		c := chrony(string(out))
		return func(n *core.Node) { n.Clock = &c }, nil
	}
	var t unix.Timex
	state, err := unix.Adjtimex(&t)
	if err != nil {
		return nil, fmt.Errorf("query the kernel: %w", err)
	}
	c := core.Clock{By: "the kernel", Kept: state != unix.TIME_ERROR && t.Status&unix.STA_UNSYNC == 0, Says: "synchronised"}
	if !c.Kept {
		c.Says = "the clock is not synchronized"
	}
	return func(n *core.Node) { n.Clock = &c }, nil
}

// chrony reads what `chronyc -c tracking` prints: fields of which the last says whether there is a source.
func chrony(report string) core.Clock {
	fields := strings.Split(strings.TrimSpace(report), ",")
	last := fields[len(fields)-1]
	return core.Clock{By: "chrony", Kept: last != "Not synchronised", Says: strings.ToLower(last)}
}

// noName is a name that nobody has (RFC 6761), so whoever answers for names says so.
const noName = "sauh.invalid."

func (m Machine) nameServers(ctx context.Context) (func(*core.Node), error) {
	silence := ""
	if _, err := m.lookup(ctx, noName); err != nil {
		silence = err.Error()
	}
	return func(n *core.Node) { n.NamesSilent = silence }, nil
}

// lookup resolves a name within two seconds. One that nobody has is no error.
func (m Machine) lookup(ctx context.Context, name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r := m.Resolver
	if r == nil {
		r = &net.Resolver{PreferGo: true}
	}
	addrs, err := r.LookupHost(ctx, name)
	var unknown *net.DNSError
	if errors.As(err, &unknown) && unknown.IsNotFound {
		return nil, nil
	}
	return addrs, err
}

// names looks up all nodes. Where name servers are silent, those in the hosts file are found all the same.
func (m Machine) names(ctx context.Context) (func(*core.Node), error) {
	var out []core.Name
	for _, p := range append([]Peer{m.Peer}, m.Peers...) {
		leads, err := m.lookup(ctx, p.Name)
		if err != nil {
			continue // nameServers tells that
		}
		out = append(out, core.Name{Name: p.Name, Leads: leads, Known: []string{p.Mgmt, p.Cluster}})
	}
	return func(n *core.Node) { n.Names = out }, nil
}

// look finds the interface of an address, and another machine that has it.
func (p place) look(ctx context.Context) (func(*core.Node), error) {
	addr, err := netip.ParseAddr(p.address)
	if err != nil {
		return nil, err
	}
	at, err := network.PlaceOf(addr)
	if err != nil {
		return nil, err
	}
	a := core.Address{Network: p.network, Address: p.address, Interface: at.Interface, MTU: at.MTU, Up: at.Up}
	switch {
	case at.Interface == "":
	case at.Refused:
		a.Taken = "(unknown; conflict detected by the kernel)"
	case addr.Is4() && at.Up:
		hw, err := network.Rival(ctx, addr)
		if err != nil {
			return nil, err
		}
		a.Taken = hw.String()
	}
	if at.Subnet.IsValid() {
		a.Subnet = at.Subnet.String()
	}
	return func(n *core.Node) { n.Addresses = append(n.Addresses, a) }, nil
}

const (
	echoes    = 5                      // so many small packets, one after the other
	echoWait  = 300 * time.Millisecond // a path that takes longer is of no use to the store
	smallEcho = 64                     // bytes
	longTries = 3                      // a long packet is lost when so many are
)

// usualMTUs are lengths that networks have, with jumbo frames, tunnels and the least of IPv6, the longest first.
func usualMTUs() []int { return []int{9000, 8950, 1500, 1450, 1400, 1280} }

// way measures the way from an own address to another node's.
func way(ctx context.Context, own place, address, node string) (func(*core.Node), error) {
	from, err := netip.ParseAddr(own.address)
	if err != nil {
		return nil, err
	}
	to, err := netip.ParseAddr(address)
	if err != nil {
		return nil, err
	}
	at, err := network.PlaceOf(from)
	if err != nil || at.Interface == "" || !at.Up {
		return func(*core.Node) {}, err // the address itself is told of
	}
	p := core.Path{To: node, Network: own.network, MTU: at.MTU}
	var took []time.Duration
	for range echoes {
		d, err := echo(ctx, from, to, smallEcho)
		if err != nil {
			return nil, err
		}
		if d > 0 {
			took = append(took, d)
		}
	}
	if p.RoundTrip = median(took); len(took) == 0 {
		p.Lost = true
	} else if p.Passes, err = longest(ctx, from, to, at.MTU); err != nil {
		return nil, err
	}
	return func(n *core.Node) { n.Paths = append(n.Paths, p) }, nil
}

// longest is the longest packet that comes back: of mtu bytes, or else the next usual length.
func longest(ctx context.Context, from, to netip.Addr, mtu int) (int, error) {
	for _, size := range append([]int{mtu}, usualMTUs()...) {
		for range longTries {
			if size > mtu {
				break
			}
			if d, err := echo(ctx, from, to, size); err != nil || d > 0 {
				return size, err
			}
		}
	}
	return 0, ctx.Err()
}

// echo is 0 if nothing came back in time, or the way there is none.
func echo(ctx context.Context, from, to netip.Addr, size int) (time.Duration, error) {
	short, cancel := context.WithTimeout(ctx, echoWait)
	defer cancel()
	d, err := network.Echo(short, from, to, size)
	switch {
	case ctx.Err() != nil:
		return 0, ctx.Err()
	case errors.Is(err, unix.EPERM) || errors.Is(err, unix.EACCES):
		return 0, err
	case err != nil:
		return 0, nil //nolint:nilerr // lost, or no route: either way the packet does not arrive
	}
	return d, nil
}

// median is 0 of nothing.
func median(all []time.Duration) time.Duration {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[len(all)/2]
}

const (
	diskTries = 9               // blocks written and read, of which the median counts
	diskWait  = 4 * time.Second // for all of them
)

// disk asks the kernel for the space, and tries the disk as the store uses it, in a child.
func (m Machine) disk(ctx context.Context) (func(*core.Node), error) {
	s, err := sys.StatFS(m.State)
	if err != nil {
		return nil, err
	}
	d := core.Disk{Name: m.State, Total: s.Total, Available: s.Available}
	if m.Probe != nil {
		took, err := m.write(ctx)
		if d.Took = median(took); err != nil {
			d.Failed = err.Error()
		}
	}
	return func(n *core.Node) { n.Disks = append(n.Disks, d) }, nil
}

// write returns how long blocks took. That time was over before the last one is an error if it was the first one, too.
func (m Machine) write(ctx context.Context) (took []time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, diskWait)
	defer cancel()
	child := health.NewChild(append(slices.Clone(m.Probe), m.State, "doctor"), m.Lock)
	defer func() { _ = child.Close() }() // one that hangs ends when its disk lets it
	for range diskTries {
		began := time.Now()
		switch err := child.Probe(ctx); {
		case ctx.Err() != nil && len(took) > 0:
			return took, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("no response for %s", diskWait)
		case err != nil:
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took[1:], nil // the first one started the child
}

// certificate checks the node's certificate as others do.
func (m Machine) certificate(context.Context) (func(*core.Node), error) {
	c := core.Certificate{Name: m.Cert}
	ends, err := m.verify()
	if c.Ends = ends; err != nil {
		c.Bad = err.Error()
	}
	return func(n *core.Node) { n.Certificates = append(n.Certificates, c) }, nil
}

func (m Machine) verify() (ends time.Time, err error) {
	own, err := certs.Load(m.Cert, m.Key)
	if err != nil {
		return ends, err
	}
	ca, err := certs.LoadCert(m.CA)
	if err != nil {
		return ends, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err = own.Cert.Verify(x509.VerifyOptions{Roots: roots, DNSName: m.Name})
	return own.Cert.NotAfter, err
}

// ownCertificate notes nothing where nobody gave the node one.
func (m Machine) ownCertificate(context.Context) (func(*core.Node), error) {
	c := core.Certificate{Name: m.Own, Own: true}
	own, err := certs.LoadOwn(m.Own, nil)
	switch leaf := own.Leaf(); {
	case err != nil:
		c.Bad = err.Error()
	case leaf == nil:
		return func(*core.Node) {}, nil
	default:
		c.Ends = leaf.NotAfter
	}
	return func(n *core.Node) { n.Certificates = append(n.Certificates, c) }, nil
}
