package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/trust"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Identity holds a member's name, cluster, addresses and certificates.
type Identity struct {
	Name          string
	Cluster       model.Cluster
	CAFingerprint string        // as of the agent's start
	Certs         *certs.Keeper // nil in tests without TLS
	addresses     []netip.Addr  // cluster network first
	client        *tls.Config
	Server        *tls.Config
}

// At returns a copy of the identity with the given addresses, for tests that do not load an identity from disk.
func (id Identity) At(addresses ...netip.Addr) Identity {
	id.addresses = addresses
	return id
}

func loadIdentity(p nodeconfig.Paths, ms *nodeconfig.Membership) (Identity, error) {
	keeper, err := certs.Open(certs.Files{CA: p.CACert(), Cert: p.NodeCert(), Key: p.NodeKey()})
	if err != nil {
		return Identity{}, err
	}
	id := Identity{
		Name: ms.Node.Name, Cluster: ms.Cluster, CAFingerprint: certs.Fingerprint(keeper.CA()),
		Certs: keeper, client: keeper.Client(), Server: keeper.Server(),
	}
	for _, s := range ms.Node.Addresses() {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return Identity{}, fmt.Errorf("address of this node: %w", err)
		}
		id.addresses = append(id.addresses, addr)
	}
	return id, nil
}

// Renewer returns the component that replaces this node's certificate.
func (l *nodeLayer) Renewer() trust.Renewer {
	return trust.Renewer{Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Certs: l.Certs, Now: time.Now}
}

// verifier returns the component that checks whether a certificate is a member's.
func (m *Member) verifier() trust.Verifier {
	return trust.Verifier{Cache: m.Cache, Own: m.Certs.Cert}
}

// secureConnections makes the API server check that client certificates belong to members, and present a custom
// certificate if one matches. Call it after Wire.
func (m *Member) secureConnections() {
	getNodeCert := m.Server.GetCertificate
	m.Server.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		if named, err := m.namedCertificate(hello); named != nil || err != nil {
			return named, err
		}
		return getNodeCert(hello)
	}
	m.Server.VerifyConnection = m.verifyMember
}

// namedCertificate returns the ACME or custom certificate for the server name that the client requests, or nil.
func (m *Member) namedCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if cert := m.ACME.ForName(hello.ServerName); cert != nil {
		return cert, nil
	}
	return m.CustomCert.For(hello)
}

// servedCertificates returns the certificates that clients get from this node. Those that it lacks are nil.
func (m *Member) servedCertificates() map[string]*x509.Certificate {
	all := map[string]*x509.Certificate{"custom": m.CustomCert.Leaf()}
	if m.Certs != nil {
		all["node"], all["ca"] = m.Certs.Cert(), m.Certs.CA()
	}
	if cert := m.ACME.ForName(m.ClusterAddress.ClusterAddress().Name); cert != nil {
		all["cluster"] = cert.Leaf
	}
	return all
}

// verifyServer checks the certificate of an agent that this node calls. The membership check is skipped until the store
// cache is loaded, because a node without an etcd member loads the cache through such a call.
func (m *Member) verifyServer(cs tls.ConnectionState) error {
	if !m.cacheLoaded.Load() {
		return nil
	}
	return m.verifier().Peer(cs.PeerCertificates[0])
}

// verifyStorePeer is the store's etcd.Config.Verify. The store starts before its cache is loaded.
func (m *Member) verifyStorePeer(cert *x509.Certificate, listed bool) error {
	if !m.cacheLoaded.Load() {
		return errors.New("the node is starting")
	}
	return m.verifier().StorePeer(cert, listed)
}

// enableCertChecks starts to verify peers against the loaded store cache. It first renews this node's certificate,
// which may have expired while the node was off.
func (m *Member) enableCertChecks() {
	if err := m.Renewer().RenewDue(); err != nil {
		m.Log.Error("cannot renew the node certificate", "err", err)
	}
	m.cacheLoaded.Store(true)
}

// configForBrowser is a tls.Config's GetConfigForClient. It gives browsers the short-lived certificate.
func (m *Member) configForBrowser(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if m.Certs == nil || !certs.IsBrowser(hello) {
		return nil, nil // nil keeps the listener's configuration
	}
	config := m.Server.Clone()
	config.Certificates, config.GetCertificate = []tls.Certificate{m.browserCertificate()}, m.namedCertificate
	return config, nil
}

func (m *Member) browserCertificate() tls.Certificate {
	cert, err := m.Certs.Browser().Certificate(time.Now(), func() []byte {
		kv, _ := m.Cache.Snapshot().Get(state.CAKeyKey) // the local copy, which needs no quorum
		return kv.Value
	})
	if err != nil {
		m.Log.Warn("Apple devices may reject this node's certificate", "err", err)
	}
	return cert
}

// loadCustomCertificate loads the administrator's certificate (OwnCert) for clients that connect by a domain name. If
// loading fails, those clients get the certificate from the cluster CA.
func (m *Member) loadCustomCertificate(p nodeconfig.Paths) *certs.Custom {
	cluster, err := certs.LoadCert(p.NodeCert())
	if err != nil {
		m.Log.Warn("custom certificates are unavailable on this node", "err", err)
		return new(certs.Custom)
	}
	custom, err := certs.LoadCustom(p.OwnCert(), cluster)
	if err != nil {
		m.Log.Warn("serving the cluster certificate instead of the custom certificate", "err", err)
	}
	return custom
}

// publishSelf updates this node's record with its version and capabilities, and retries until that has succeeded.
func (m *Member) publishSelf(ctx context.Context, version, webURL string, host *hostinfo.Host) {
	for ctx.Err() == nil {
		if m.publishOnce(ctx, version, webURL, host) {
			return
		}
		wait.Sleep(ctx, time.Second)
	}
}

// publishOnce makes one attempt, and reports whether the record is complete and current.
func (m *Member) publishOnce(ctx context.Context, version, webURL string, host *hostinfo.Host) bool {
	key := model.NodePrefix + m.Name
	rec, err := storecache.Read[model.Node](ctx, m.Store, key)
	if err != nil || rec.Revision == 0 {
		return false
	}
	n := rec.Value
	n.Version, n.MemberID, n.Level = version, m.Store.MemberID(), ha.Level
	n.WebURL = webURL
	host.Describe(&n)
	if n.Witness {
		// a witness (a node that only votes) runs no guests, so its features must not limit those of other nodes
		n.QEMU, n.Accel, n.CPUFeatures = "", "", ""
	}
	probed := n.Witness || n.Accel != ""
	if !probed { // for now, publish only the feature level (the protocol version), which other nodes may be waiting for
		n = rec.Value
		n.Level = ha.Level
	}
	if n == rec.Value {
		return probed
	}
	_, err = m.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: rec.Revision}},
		Then: []store.Op{store.Put(key, state.MustJSON(n))},
	})
	return err == nil && probed
}
