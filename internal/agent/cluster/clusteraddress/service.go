// Package clusteraddress gives the web UI and the API one address that moves between the nodes. It configures the
// address, keeps its certificate, and executes the decisions of core/floating, which states the invariant.
//
// Start reading with [Service.Run].
package clusteraddress

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
)

// CertificateKey has the certificate that the cluster's CA issued for the address, and its key.
const CertificateKey = model.ConfigPrefix + "priv/cluster-address.pem"

// Host abstracts this machine's network. [Kernel] returns the real implementation.
type Host struct {
	Place    func(netip.Addr) (network.AddressInfo, error)
	Neighbor func(ctx context.Context, iface string, addr netip.Addr) (net.HardwareAddr, error)
	Hold     func(iface string, addr netip.Addr, lifetime time.Duration) error
	Drop     func(netip.Addr) error
	Announce func(netip.Addr) error
}

// Kernel returns the functions of package network.
func Kernel() Host {
	return Host{
		network.LookupAddress, network.FindNeighbor, network.HoldFloating, network.DropFloating, network.Announce,
	}
}

// Deps are the dependencies of [Service].
type Deps struct {
	Node   string
	Log    *slog.Logger
	Store  store.Store
	Cache  *storecache.Cache
	Timing floating.Timing
	Host   Host
	// Clock is the clock of the node's lease. Renewed returns the time on that clock at which this node sent its latest
	// committed renewal.
	Clock, Renewed func() time.Duration
	Online         func(node string) bool
	// MgmtIsolated reports whether the other nodes' heartbeats arrive only on the cluster network.
	MgmtIsolated func() bool
	// Serve serves the API on the address, which no interface needs to have, until stop is called.
	Serve func(netip.Addr) (stop func(), err error)
}

// Service implements api.ClusterAddress.
type Service struct{ d Deps }

// New returns a [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{d} }

// Certificate returns the certificate of the address, or nil.
func (s *Service) Certificate() *tls.Certificate {
	// An invalid certificate gives nil until the address's holder replaces it.
	cert, _ := storecache.Decode(s.d.Cache.Snapshot(), CertificateKey, certs.ParseWithKey)
	return cert.Value
}

// ClusterAddress implements api.ClusterAddress.
func (s *Service) ClusterAddress() (st api.ClusterAddressStatus) {
	snap := s.d.Cache.Snapshot()
	c := state.ClusterAddressIn(snap)
	if !c.Address.IsValid() {
		return st
	}
	st = api.ClusterAddressStatus{Address: c.Address.String(), Name: c.Name, Problems: map[string]string{}}
	st.URL = "https://" + net.JoinHostPort(cmp.Or(c.Name, c.Address.Addr().String()), peer.APIPort) + "/"
	if holder, _ := storecache.Get[floating.Holder](snap, floating.HolderKey); s.d.Online(holder.Value.Node) {
		st.Holder = holder.Value.Node
	}
	if cert := s.Certificate(); cert != nil {
		st.Fingerprint = strings.ReplaceAll(fmt.Sprintf("% X", sha256.Sum256(cert.Leaf.Raw)), " ", ":")
	}
	for _, n := range (state.Roster{Cache: s.d.Cache}).Hosts() {
		switch c, _ := storecache.Get[floating.Candidate](snap, floating.CandidatePrefix+n.Name); {
		case !s.d.Online(n.Name):
			st.Problems[n.Name] = "it is offline"
		case c.Revision == 0:
			st.Problems[n.Name] = "it has not reported yet"
		case c.Value.Reason != "":
			st.Problems[n.Name] = c.Value.Reason
		}
	}
	return st
}

// mgmtInterface returns the interface and subnet of this node's management address.
func (s *Service) mgmtInterface() (network.AddressInfo, error) {
	self, err := state.Roster{Cache: s.d.Cache}.Node(s.d.Node)
	if err != nil {
		return network.AddressInfo{}, err
	}
	mgmt, err := netip.ParseAddr(self.Mgmt)
	if err != nil {
		return network.AddressInfo{}, err
	}
	p, err := s.d.Host.Place(mgmt)
	if err == nil && !p.Up {
		err = model.Errorf(model.ErrUnavailable, "the management network of %s is down", s.d.Node)
	}
	return p, err
}

func (s *Service) checkUnused(ctx context.Context, iface string, addr netip.Addr) error {
	mac, err := s.d.Host.Neighbor(ctx, iface, addr)
	if mac != nil {
		return model.Invalidf("address", "%s is in use by the machine with the MAC address %s; use another one",
			addr, mac)
	}
	return err
}

// takeTimeout is how long [Service.SetClusterAddress] waits for a holder.
const takeTimeout = 10 * time.Second

// SetClusterAddress implements api.ClusterAddress.
func (s *Service) SetClusterAddress(ctx context.Context, address string, name *string) error {
	old := state.ClusterAddressIn(s.d.Cache.Snapshot())
	next := floating.Config{Name: old.Name}
	place, err := s.mgmtInterface()
	if err == nil {
		next.Address, err = floating.ParseAddress(strings.TrimSpace(address), place.Subnet,
			state.Roster{Cache: s.d.Cache}.Nodes())
	}
	if err == nil && name != nil {
		if next.Name = ""; *name != "" {
			next.Name, err = floating.ParseName("name", *name)
		}
	}
	addr := next.Address.Addr()
	_, held := s.d.Cache.Snapshot().Get(floating.HolderKey) // a restored cluster has the address, but no holder
	if err == nil && (addr != old.Address.Addr() || !held) {
		err = s.checkNew(ctx, place.Interface, addr)
	}
	if err != nil {
		return err
	}
	keys := []string{floating.ConfigKey, floating.HolderKey, CertificateKey}
	err = state.EditKeys(ctx, s.d.Store, "set the cluster address", keys, func(old [][]byte) ([][]byte, error) {
		holder := old[1]
		// an empty holder record tells the first holder that the address was already checked for conflicts
		if holder == nil {
			holder = state.MustJSON(floating.Holder{})
		}
		cert, err := s.currentCertificate(old[2], next)
		return [][]byte{state.MustJSON(next), holder, cert}, err
	})
	if err == nil {
		err = state.AwaitCached(ctx, s.d.Store, s.d.Cache, floating.ConfigKey)
	}
	for end := time.Now().Add(takeTimeout); err == nil && s.ClusterAddress().Holder == "" && time.Now().Before(end); {
		wait.Sleep(ctx, interval)
		err = ctx.Err()
	}
	return err
}

// checkNew rejects an address that is in use. Unlike checkUnused, it also detects this node's own addresses, for which
// no neighbor would answer.
func (s *Service) checkNew(ctx context.Context, iface string, addr netip.Addr) error {
	if own, err := s.d.Host.Place(addr); err == nil && own.Interface != "" {
		return model.Invalidf("address", "%s is in use on %s of node %s; use another one",
			addr, own.Interface, s.d.Node)
	}
	return s.checkUnused(ctx, iface, addr)
}

// RemoveClusterAddress implements api.ClusterAddress. The certificate stays, in case the address is set again.
func (s *Service) RemoveClusterAddress(ctx context.Context) error {
	err := state.EditRecord(ctx, s.d.Store, "remove the cluster address", floating.ConfigKey,
		func(old []byte) ([]byte, error) {
			if old == nil {
				return nil, model.Errorf(model.ErrNotFound, "the cluster has no address")
			}
			return nil, nil
		})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.d.Store, s.d.Cache, floating.ConfigKey)
}

// currentCertificate returns old, or a new certificate if old does not fit c or expires soon.
func (s *Service) currentCertificate(old []byte, c floating.Config) ([]byte, error) {
	snap := s.d.Cache.Snapshot()
	caCert, _ := snap.Get(state.CACertKey)
	caKey, _ := snap.Get(state.CAKeyKey)
	ca, err := certs.ParsePair(caCert.Value, caKey.Value)
	if err != nil {
		return nil, err
	}
	if cert, err := certs.ParseWithKey(old); err == nil &&
		ca.SharedIsCurrent(cert.Leaf, c.Address.Addr(), c.Name, time.Now()) {
		return old, nil
	}
	return ca.IssueShared(c.Address.Addr(), c.Name, time.Now())
}
