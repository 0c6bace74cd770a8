package certs_test

import (
	"crypto/x509"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheBrowserCertificateIsShortLivedStableAndRenewed(t *testing.T) {
	const day = 24 * time.Hour
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	ca := testutil.Value(certs.NewCA("test", start))(t)
	node := testutil.Value(ca.Issue("n1", []string{"10.0.0.1"}, start))(t)
	key := testutil.Value(certs.EncodeKey(ca.Key))(t)
	file := filepath.Join(t.TempDir(), "browser.pem")
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	last := node.Cert
	for _, step := range []struct {
		name            string
		days            time.Duration
		rejoined, noKey bool
		changed         bool
	}{
		{name: "first use", changed: true},
		{name: "after a restart", days: 700},
		{name: "a renewal fails", days: 750, noKey: true},
		{name: "shortly before the expiry", days: 750, changed: true},
		{name: "powered off past the expiry", days: 2000, changed: true},
		{name: "the clock was ahead", days: 1000, changed: true},
		{name: "the node has a new key", days: 1000, rejoined: true, changed: true},
		{name: "the CA's last year", days: 3600, changed: true},
		{name: "validity cannot be extended", days: 3640},
	} {
		now := start.Add(step.days * day)
		if step.rejoined {
			node = testutil.Value(ca.Issue("n1", []string{"10.0.0.1"}, now))(t)
		}
		b := &certs.Browser{File: file, Node: node, CA: ca.Cert}
		got, err := b.Certificate(now, func() []byte { return map[bool][]byte{false: key}[step.noKey] })
		if (err != nil) != step.noKey || got.Leaf.Equal(last) == step.changed {
			t.Errorf("%s: error %v, same certificate: %v", step.name, err, got.Leaf.Equal(last))
		}
		last = got.Leaf
		_, err = last.Verify(x509.VerifyOptions{Roots: roots, DNSName: "10.0.0.1", CurrentTime: now})
		if err != nil || last.NotAfter.Sub(last.NotBefore) > 825*day || !node.Key.PublicKey.Equal(last.PublicKey) {
			t.Errorf("%s: valid from %v to %v: %v", step.name, last.NotBefore, last.NotAfter, err)
		}
	}
	b := &certs.Browser{File: file + ".missing", Node: node, CA: ca.Cert}
	if got, err := b.Certificate(start, func() []byte { return nil }); err == nil || !got.Leaf.Equal(node.Cert) {
		t.Errorf("without the CA's key, the node's certificate is not used: %v", err)
	}
}

func TestCertificatesStayValidWhenAClockInLocalTimeIsCorrected(t *testing.T) {
	ahead := time.Now().Add(14 * time.Hour)
	ca := testutil.Value(certs.NewCA("test", ahead))(t)
	roots := x509.NewCertPool()
	roots.AddCert(ca.Cert)
	testutil.Value(testutil.Value(ca.Issue("n1", nil, ahead))(t).Cert.Verify(x509.VerifyOptions{Roots: roots}))(t)
}
