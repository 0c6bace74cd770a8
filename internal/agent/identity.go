package agent

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// identity is who a member is, and how it proves it.
type identity struct {
	name          string
	cluster       model.Cluster
	caFingerprint string
	fingerprint   string       // of its own certificate
	addresses     []netip.Addr // cluster network first
	client        *tls.Config
	server        *tls.Config
}

func loadIdentity(p Paths, ms *Membership) (identity, error) {
	self, err := certs.Load(p.nodeCert(), p.nodeKey())
	if err != nil {
		return identity{}, fmt.Errorf("load this node's certificate: %w", err)
	}
	ca, err := certs.LoadCert(p.caCert())
	if err != nil {
		return identity{}, fmt.Errorf("load the cluster's CA: %w", err)
	}
	id := identity{
		name: ms.Node.Name, cluster: ms.Cluster, caFingerprint: certs.Fingerprint(ca), fingerprint: certs.Fingerprint(self.Cert),
		client: certs.Client(self, ca, nil), server: certs.ServerOptionalClient(self, ca, nil),
	}
	for _, s := range []string{ms.Node.Cluster, ms.Node.Mgmt} {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return identity{}, fmt.Errorf("address of this node: %w", err)
		}
		id.addresses = append(id.addresses, addr)
	}
	return id, nil
}

// ownCertificate is what clients see that ask for this node by name. One that cannot be read any more keeps nobody out.
func (m *member) ownCertificate(p Paths) *certs.Own {
	cluster, err := certs.LoadCert(p.nodeCert())
	if err != nil {
		m.log.Warn("nobody can give this node a certificate of its own", "err", err)
		return new(certs.Own)
	}
	own, err := certs.LoadOwn(p.ownCert(), cluster)
	if err != nil {
		m.log.Warn("the cluster's certificate is shown instead of this node's own", "err", err)
	}
	return own
}

// publishSelf records what this node found out about itself, whenever that differs from its record.
func (m *member) publishSelf(ctx context.Context, version string, host *hostInfo) {
	for ctx.Err() == nil {
		if m.publishOnce(ctx, version, host) {
			return
		}
		sleep(ctx, time.Second)
	}
}

// publishOnce reports whether the record says what it should.
func (m *member) publishOnce(ctx context.Context, version string, host *hostInfo) bool {
	key := model.NodePrefix + m.name
	rec, err := mirror.Read[model.Node](ctx, m.st, key)
	if err != nil || rec.Revision == 0 {
		return false
	}
	n := rec.Value
	n.Version, n.MemberID, n.Level, n.Certificate = version, m.st.MemberID(), ha.Level, m.fingerprint
	host.describe(&n)
	if n.Accel == "" {
		return false // the probe is not done yet
	}
	if n == rec.Value {
		return true
	}
	_, err = m.st.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: rec.Revision}},
		Then: []store.Op{store.Put(key, mustJSON(n))},
	})
	return err == nil
}
