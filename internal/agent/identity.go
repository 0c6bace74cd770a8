package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/hostinfo"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// Identity is who a member is, and how it proves it.
type Identity struct {
	Name          string
	Cluster       model.Cluster
	CAFingerprint string
	fingerprint   string       // of its own certificate
	addresses     []netip.Addr // cluster network first
	browser       *certs.Browser
	client        *tls.Config
	Server        *tls.Config
}

func loadIdentity(p nodeconfig.Paths, ms *nodeconfig.Membership) (Identity, error) {
	self, err := certs.Load(p.NodeCert(), p.NodeKey())
	if err != nil {
		return Identity{}, fmt.Errorf("load the node certificate: %w", err)
	}
	ca, err := certs.LoadCert(p.CACert())
	if err != nil {
		return Identity{}, fmt.Errorf("load the cluster CA: %w", err)
	}
	id := Identity{
		Name: ms.Node.Name, Cluster: ms.Cluster, CAFingerprint: certs.Fingerprint(ca), fingerprint: certs.Fingerprint(self.Cert),
		client: certs.Client(self, ca, nil), Server: certs.ServerOptionalClient(self, ca, nil),
		browser: &certs.Browser{File: filepath.Join(filepath.Dir(p.NodeCert()), "browser.pem"), Node: self, CA: ca},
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

// configForBrowser is a tls.Config's GetConfigForClient. It gives browsers the short-lived certificate.
func (m *Member) configForBrowser(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if m.browser == nil || !certs.IsBrowser(hello) {
		return nil, nil // the listener's configuration
	}
	cert, err := m.browser.Certificate(time.Now(), func() []byte {
		kv, _ := m.Mirror.Snapshot().Get(state.CAKeyKey) // the local copy, which needs no quorum
		return kv.Value
	})
	if err != nil {
		m.Log.Warn("Apple devices may reject this node's certificate", "err", err)
	}
	config := m.Server.Clone()
	config.Certificates = []tls.Certificate{cert}
	return config, nil
}

// ownCertificate is what clients see that ask for this node by name. One that cannot be read any more keeps nobody out.
func (m *Member) ownCertificate(p nodeconfig.Paths) *certs.Own {
	cluster, err := certs.LoadCert(p.NodeCert())
	if err != nil {
		m.Log.Warn("custom certificates are unavailable on this node", "err", err)
		return new(certs.Own)
	}
	own, err := certs.LoadOwn(p.OwnCert(), cluster)
	if err != nil {
		m.Log.Warn("serving the cluster certificate instead of the custom certificate", "err", err)
	}
	return own
}

// publishSelf records what this node found out about itself, whenever that differs from its record.
func (m *Member) publishSelf(ctx context.Context, version, webURL string, host *hostinfo.Host) {
	for ctx.Err() == nil {
		if m.publishOnce(ctx, version, webURL, host) {
			return
		}
		state.Sleep(ctx, time.Second)
	}
}

// publishOnce reports whether the record says what it should.
func (m *Member) publishOnce(ctx context.Context, version, webURL string, host *hostinfo.Host) bool {
	key := model.NodePrefix + m.Name
	rec, err := mirror.Read[model.Node](ctx, m.Store, key)
	if err != nil || rec.Revision == 0 {
		return false
	}
	n := rec.Value
	n.Version, n.MemberID, n.Level, n.Certificate = version, m.Store.MemberID(), ha.Level, m.fingerprint
	n.WebURL = webURL
	host.Describe(&n)
	if n.Accel == "" {
		return false // the probe is not done yet
	}
	if n == rec.Value {
		return true
	}
	_, err = m.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: rec.Revision}},
		Then: []store.Op{store.Put(key, state.MustJSON(n))},
	})
	return err == nil
}
