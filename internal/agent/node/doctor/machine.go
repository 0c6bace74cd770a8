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

// Machine describes this machine and the nodes that it should reach.
type Machine struct {
	Peer
	Peers []Peer
	// State is the directory of the agent's store. Probe is the command that tests a disk (see health.Serve), to which
	// the directory and a name are appended; nil skips the test. Lock is the lock file that allows only one such
	// process.
	State, Lock string
	Probe       []string
	// CA, Cert and Key are the files of the node's certificate, or "" if it has none.
	CA, Cert, Key string
	// Own is the path of the optional custom certificate for browsers (see certs.LoadCustom), or "".
	Own string
	// Resolver resolves names. nil means the system's configuration.
	Resolver *net.Resolver
}

// Checks returns the checks for this machine.
func (m Machine) Checks() []Check {
	checks := []Check{
		{"clock", clock},
		{"name servers", m.nameServers},
		{"names", m.names},
		{"disk of " + m.State, m.disk},
	}
	for _, own := range m.inNetworks() {
		checks = append(checks, Check{"address " + own.address, own.check})
		for _, p := range m.Peers {
			to := p.inNetworks()[own.index]
			checks = append(checks, Check{
				fmt.Sprintf("connection to %s on the %s network", p.Name, own.network),
				func(ctx context.Context) (func(*core.Node), error) {
					return checkPath(ctx, own, to.address, p.Name)
				},
			})
		}
	}
	if m.Cert != "" {
		checks = append(checks, Check{"node certificate", m.certificate})
	}
	if m.Own != "" {
		checks = append(checks, Check{"custom certificate", m.customCertificate})
	}
	return checks
}

// endpoint is an address in one of the networks.
type endpoint struct {
	index            int
	network, address string
}

func (p Peer) inNetworks() []endpoint {
	return []endpoint{{0, core.Management, p.Mgmt}, {1, core.ClusterNetwork, p.Cluster}}
}

// clock queries chrony, or without it the kernel, which every NTP daemon updates.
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
	c := core.Clock{
		By: "the kernel", Synchronized: state != unix.TIME_ERROR && t.Status&unix.STA_UNSYNC == 0,
		Status: "synchronised",
	}
	if !c.Synchronized {
		c.Status = "the clock is not synchronized"
	}
	return func(n *core.Node) { n.Clock = &c }, nil
}

// chrony parses the output of `chronyc -c tracking`. Its last field says whether there is a time source.
func chrony(report string) core.Clock {
	fields := strings.Split(strings.TrimSpace(report), ",")
	last := fields[len(fields)-1]
	return core.Clock{By: "chrony", Synchronized: last != "Not synchronised", Status: strings.ToLower(last)}
}

// invalidName never resolves (RFC 6761), so a working name server responds with NXDOMAIN.
const invalidName = "sauh.invalid."

func (m Machine) nameServers(ctx context.Context) (func(*core.Node), error) {
	failure := ""
	if _, err := m.lookup(ctx, invalidName); err != nil {
		failure = err.Error()
	}
	return func(n *core.Node) { n.DNSError = failure }, nil
}

// lookup resolves a name within two seconds. An unknown name is not an error.
func (m Machine) lookup(ctx context.Context, name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r := m.Resolver
	if r == nil {
		r = &net.Resolver{PreferGo: true}
	}
	addrs, err := r.LookupHost(ctx, name)
	if unknown, ok := errors.AsType[*net.DNSError](err); ok && unknown.IsNotFound {
		return nil, nil
	}
	return addrs, err
}

// names resolves the names of all nodes. Those in the hosts file are found even if no name server responds.
func (m Machine) names(ctx context.Context) (func(*core.Node), error) {
	var out []core.Name
	for _, p := range append([]Peer{m.Peer}, m.Peers...) {
		addrs, err := m.lookup(ctx, p.Name)
		if err != nil {
			continue // the nameServers check reports the failure
		}
		out = append(out, core.Name{Name: p.Name, Resolved: addrs, Known: []string{p.Mgmt, p.Cluster}})
	}
	return func(n *core.Node) { n.Names = out }, nil
}

// check finds the interface that has the address, and detects an address conflict.
func (p endpoint) check(ctx context.Context) (func(*core.Node), error) {
	addr, err := netip.ParseAddr(p.address)
	if err != nil {
		return nil, err
	}
	at, err := network.LookupAddress(addr)
	if err != nil {
		return nil, err
	}
	a := core.Address{Network: p.network, Address: p.address, Interface: at.Interface, MTU: at.MTU, Up: at.Up}
	switch {
	case at.Interface == "":
	case at.Duplicate:
		a.DuplicateMAC = "(unknown; conflict detected by the kernel)"
	case addr.Is4() && at.Up:
		hw, err := network.FindDuplicate(ctx, addr)
		if err != nil {
			return nil, err
		}
		a.DuplicateMAC = hw.String()
	}
	if at.Subnet.IsValid() {
		a.Subnet = at.Subnet.String()
	}
	return func(n *core.Node) { n.Addresses = append(n.Addresses, a) }, nil
}

const (
	echoCount      = 5                      // number of small packets, sent one at a time
	echoTimeout    = 300 * time.Millisecond // a slower path is useless for the store
	smallEchoBytes = 64                     // bytes
	mtuTries       = 3                      // failures after which a packet size counts as too large
)

// usualMTUs returns common MTUs in descending order, from jumbo frames through tunnels to the IPv6 minimum.
func usualMTUs() []int { return []int{9000, 8950, 1500, 1450, 1400, 1280} }

// checkPath measures the path from a local address to another node's.
func checkPath(ctx context.Context, own endpoint, address, node string) (func(*core.Node), error) {
	from, err := netip.ParseAddr(own.address)
	if err != nil {
		return nil, err
	}
	to, err := netip.ParseAddr(address)
	if err != nil {
		return nil, err
	}
	at, err := network.LookupAddress(from)
	if err != nil || at.Interface == "" || !at.Up {
		return func(*core.Node) {}, err // the check of the local address reports this problem
	}
	p := core.Path{To: node, Network: own.network, MTU: at.MTU}
	var took []time.Duration
	for range echoCount {
		d, err := echo(ctx, from, to, smallEchoBytes)
		if err != nil {
			return nil, err
		}
		if d > 0 {
			took = append(took, d)
		}
	}
	if p.RoundTrip = median(took); len(took) == 0 {
		p.Lost = true
	} else if p.LargestReply, err = pathMTU(ctx, from, to, at.MTU); err != nil {
		return nil, err
	}
	return func(n *core.Node) { n.Paths = append(n.Paths, p) }, nil
}

// pathMTU returns the largest packet size that is echoed: mtu, or else the next common MTU that works.
func pathMTU(ctx context.Context, from, to netip.Addr, mtu int) (int, error) {
	for _, size := range append([]int{mtu}, usualMTUs()...) {
		for range mtuTries {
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

// echo returns the round-trip time, or 0 after a timeout or without a route.
func echo(ctx context.Context, from, to netip.Addr, size int) (time.Duration, error) {
	short, cancel := context.WithTimeout(ctx, echoTimeout)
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

// median returns 0 for an empty slice.
func median(all []time.Duration) time.Duration {
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[len(all)/2]
}

const (
	diskTries   = 9               // blocks written and read; the median is reported
	diskTimeout = 4 * time.Second // for all of them
)

// disk reads the free space, and tests synchronous writes like the store's in a child process.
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

// write returns the latency of each block. A timeout is an error only if no block has completed.
func (m Machine) write(ctx context.Context) (took []time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
	defer cancel()
	child := health.NewChild(append(slices.Clone(m.Probe), m.State, "doctor"), m.Lock)
	defer func() { _ = child.Close() }() // a hung child exits when its disk responds
	for range diskTries {
		began := time.Now()
		switch err := child.Probe(ctx); {
		case ctx.Err() != nil && len(took) > 0:
			return took, nil
		case ctx.Err() != nil:
			return nil, fmt.Errorf("no response for %s", diskTimeout)
		case err != nil:
			return nil, err
		}
		took = append(took, time.Since(began))
	}
	return took[1:], nil // the first one includes the child's start
}

// certificate verifies the node's certificate as its peers do.
func (m Machine) certificate(context.Context) (func(*core.Node), error) {
	c := core.Certificate{Name: m.Cert}
	expires, err := m.verify()
	if c.Expires = expires; err != nil {
		c.Invalid = err.Error()
	}
	return func(n *core.Node) { n.Certificates = append(n.Certificates, c) }, nil
}

func (m Machine) verify() (expires time.Time, err error) {
	own, err := certs.Load(m.Cert, m.Key)
	if err != nil {
		return expires, err
	}
	ca, err := certs.LoadCert(m.CA)
	if err != nil {
		return expires, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	_, err = own.Cert.Verify(x509.VerifyOptions{Roots: roots, DNSName: m.Name})
	return own.Cert.NotAfter, err
}

// customCertificate checks the custom certificate, if there is one.
func (m Machine) customCertificate(context.Context) (func(*core.Node), error) {
	c := core.Certificate{Name: m.Own, Custom: true}
	own, err := certs.LoadCustom(m.Own, nil)
	switch leaf := own.Leaf(); {
	case err != nil:
		c.Invalid = err.Error()
	case leaf == nil:
		return func(*core.Node) {}, nil
	default:
		c.Expires = leaf.NotAfter
	}
	return func(n *core.Node) { n.Certificates = append(n.Certificates, c) }, nil
}
