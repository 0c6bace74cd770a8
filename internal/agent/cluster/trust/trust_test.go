package trust_test

import (
	"crypto/x509"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/trust"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// cluster is a cluster as its first node, n1, sees it.
type cluster struct {
	trust.Renewer
	t   *testing.T
	ca  certs.Pair
	now time.Time
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, now: time.Now()}
	c.ca = testutil.Value(certs.NewCA("test", c.now))(t)
	st, log := mem.New().Open("n1"), slog.New(slog.DiscardHandler)
	c.Renewer = trust.Renewer{
		Node: "n1", Log: log, Store: st, Cache: storecache.New(st, log, nil), Now: func() time.Time { return c.now },
		Certs: c.newKeeper(c.issue("n1")),
	}
	var wg sync.WaitGroup
	wg.Go(func() { c.Cache.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	c.set(state.CACertKey, certs.EncodeCert(c.ca.Cert))
	c.set(state.CAKeyKey, testutil.Value(certs.EncodeKey(c.ca.Key))(t))
	c.record(c.Certs)
	return c
}

func (c *cluster) issue(name string) certs.Pair {
	return testutil.Value(c.ca.Issue(name, []string{"10.0.0.1"}, c.now))(c.t)
}

func (c *cluster) newKeeper(p certs.Pair) *certs.Keeper {
	dir := c.t.TempDir()
	f := certs.Files{CA: filepath.Join(dir, "ca"), Cert: filepath.Join(dir, "cert"), Key: filepath.Join(dir, "key")}
	testutil.Must(c.t, p.Save(f.Cert, f.Key))
	testutil.Must(c.t, os.WriteFile(f.CA, certs.EncodeCert(c.ca.Cert), 0o600))
	return testutil.Value(certs.Open(f))(c.t)
}

func (c *cluster) set(key string, value []byte) {
	testutil.Must(c.t,
		state.EditRecord(c.t.Context(), c.Store, "test", key, func([]byte) ([]byte, error) { return value, nil }))
	testutil.Must(c.t, state.AwaitCached(c.t.Context(), c.Store, c.Cache, key))
}

// record makes a join visible to n1.
func (c *cluster) record(k *certs.Keeper) {
	name := k.Cert().Subject.CommonName
	c.set(model.NodePrefix+name, state.MustJSON(model.Node{Name: name, PublicKey: certs.KeyID(k.Cert())}))
	c.set(model.ClusterKey, state.MustJSON(model.Cluster{Name: "test", UUID: "u"}))
}

// admit issues the certificate of a node that joins now, without telling n1.
func (c *cluster) admit(by *certs.Keeper, name string) *certs.Keeper {
	key, csr, err := certs.NewRequest(name, nil)
	testutil.Must(c.t, err)
	rec := testutil.Value(storecache.Get[model.Cluster](c.Cache.Snapshot(), model.ClusterKey))(c.t)
	cert := testutil.Value(by.Admit(c.ca, csr, name, nil, trust.MembershipOf(rec.Value, rec.Revision), c.now))(c.t)
	return c.newKeeper(certs.Pair{Cert: cert, Key: key})
}

func (c *cluster) verifier() trust.Verifier {
	return trust.Verifier{Cache: c.Cache, Own: c.Certs.Cert}
}

func (c *cluster) want(accepted bool, what string, cert *x509.Certificate) {
	c.t.Helper()
	if api, st := c.verifier().Member(cert), c.verifier().StorePeer(cert, false); (api == nil) != accepted ||
		(st == nil) != accepted {
		c.t.Errorf("%s: want accepted %t, got %v from the API and %v from the store", what, accepted, api, st)
	}
}

func TestOnlyMembersAndTheNodesThatTheyAdmitAreAccepted(t *testing.T) {
	c := newCluster(t)
	n2 := c.admit(c.Certs, "n2")
	n3 := c.admit(n2, "n3")
	c.want(true, "a node that a member admitted", n2.Cert())
	c.want(true, "a node that this one admitted", n3.Cert())
	c.want(false, "a certificate of the CA alone", c.issue("n4").Cert)
	c.want(false, "another key for a member's name", c.issue("n1").Cert)

	c.record(n2)
	c.want(true, "a member", n2.Cert())
	c.set(model.NodePrefix+"n2", nil)
	c.want(false, "a removed node", n2.Cert())
	c.want(false, "a node that the removed one admits", c.admit(n2, "n5").Cert())
	testutil.Must(t, c.verifier().StorePeer(n2.Cert(), true)) // while n2 is leaving etcd

	c.record(c.admit(c.Certs, "n2"))
	c.want(false, "a removed node whose name was reused", n2.Cert())
	wantRefusal(t, c.verifier().StorePeer(n2.Cert(), true), "does not belong to a member")
}

func TestANodeWithoutARecordedKeyIsKnownOnlyByItsCertificate(t *testing.T) {
	c := newCluster(t)
	n2 := c.issue("n2").Cert
	c.set(model.NodePrefix+"n2", state.MustJSON(model.Node{Name: "n2", Joined: c.now.Unix()}))
	c.want(false, "a certificate that is not recorded", n2)
	c.set(model.NodePrefix+"n2", state.MustJSON(model.Node{Name: "n2", Certificate: certs.Fingerprint(n2)}))
	c.want(true, "the recorded certificate", n2)
	c.want(false, "another certificate", c.issue("n2").Cert)
	c.want(false, "a certificate of the CA alone", c.issue("n3").Cert)
}

func TestTheCAAndTheNodeCertificateAreRenewedInTime(t *testing.T) {
	for years, want := range map[int]struct{ ca, node bool }{7: {}, 9: {true, true}, 12: {true, true}} {
		c := newCluster(t)
		old := c.Certs.Cert()
		c.now = c.now.AddDate(years, 1, 0)
		testutil.Must(t, c.RenewDue())
		testutil.Must(t, c.Publish(t.Context()))
		cert := c.Certs.Cert()
		stored := testutil.Value(c.Store.Get(t.Context(), state.CACertKey, store.Linearizable))(t)
		ca := testutil.Value(certs.ParseCert(stored.Value))(t)
		if ca.Equal(c.ca.Cert) == want.ca || cert.Equal(old) == want.node || !ca.Equal(c.Certs.CA()) {
			t.Errorf("after %d years the CA expires %v and the node's certificate %v",
				years, ca.NotAfter, cert.NotAfter)
		}
		c.want(true, "the current certificate", cert)
		// A peer has only the first CA certificate. If it runs the first release, this works while that certificate is
		// valid; with this release, it always does.
		roots := certs.Roots(c.ca.Cert)
		if years < certs.CAYears {
			roots = x509.NewCertPool()
			roots.AddCert(c.ca.Cert)
		}
		testutil.Value(cert.Verify(x509.VerifyOptions{Roots: roots, DNSName: "10.0.0.1", CurrentTime: c.now}))(t)
	}
}

func TestANodeAdoptsTheCACertificateThatAnotherRenewed(t *testing.T) {
	c := newCluster(t)
	c.now = c.now.AddDate(8, 6, 0)
	renewed := testutil.Value(c.ca.Extended(c.now))(t)
	c.set(state.CACertKey, certs.EncodeCert(renewed))
	testutil.Must(t, c.RenewDue())
	if !c.Certs.CA().Equal(renewed) {
		t.Error("the node's CA certificate differs from the cluster's, so join keys would not match it")
	}
}

func TestACertificateForOtherAddressesIsAccepted(t *testing.T) {
	c := newCluster(t)
	testutil.Must(t, c.Reissue([]string{"10.9.0.1"}))
	cert := c.Certs.Cert()
	if cert.VerifyHostname("10.9.0.1") != nil || cert.VerifyHostname("10.0.0.1") == nil {
		t.Errorf("the addresses are %v", cert.IPAddresses)
	}
	c.want(true, "the new certificate", cert)
}

func wantRefusal(t *testing.T, err error, part string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), part) {
		t.Errorf("got %v, want an error with %q", err, part)
	}
}
