package certs_test

import (
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/certs"
)

// externalCert returns a certificate from an authority other than the cluster's, with its key.
func externalCert(t *testing.T, name string) (chain, key []byte) {
	t.Helper()
	ca, err := certs.NewCA("authority", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	p, err := ca.Issue(name, nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if key, err = certs.EncodeKey(p.Key); err != nil {
		t.Fatal(err)
	}
	return append(certs.EncodeCert(p.Cert), certs.EncodeCert(ca.Cert)...), key
}

func TestCustomCertificateIsServedForItsNames(t *testing.T) {
	file := filepath.Join(t.TempDir(), "own.pem")
	ca, err := certs.NewCA("test", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	cluster, err := ca.Issue("n1", nil, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	o, err := certs.LoadCustom(file, cluster.Cert)
	if err != nil || o.Leaf() != nil {
		t.Fatal(o.Leaf(), err)
	}
	shown := func(o *certs.Custom, name string) string {
		t.Helper()
		c, err := o.For(&tls.ClientHelloInfo{ServerName: name})
		if err != nil {
			t.Fatal(err)
		}
		if c == nil {
			return "the cluster's"
		}
		return c.Leaf.Subject.CommonName
	}
	chain, key := externalCert(t, "cloud.example.org")
	if err := o.Set(chain, nil); !errors.Is(err, certs.ErrMismatch) ||
		!strings.Contains(err.Error(), "no private key is stored yet") {
		t.Error(err)
	}
	if err := o.Set(chain, key); err != nil {
		t.Fatal(err)
	}
	if err := o.Set(chain, nil); err != nil { // renewed
		t.Error(err)
	}
	other, _ := externalCert(t, "cloud.example.org")
	for _, bad := range [][]byte{other, []byte("no certificate"), nil} {
		if err := o.Set(bad, nil); !errors.Is(err, certs.ErrMismatch) {
			t.Error(err)
		}
	}
	if err := o.Set(externalCert(t, "n1")); !errors.Is(err, certs.ErrMismatch) ||
		!strings.Contains(err.Error(), "use a certificate with a domain name") {
		t.Error(err)
	}
	later, err := certs.LoadCustom(file, cluster.Cert)
	if err != nil {
		t.Fatal(err)
	}
	for _, o := range []*certs.Custom{o, later} {
		if a, b := shown(o, "cloud.example.org"), shown(o, "n1"); a != "cloud.example.org" || b != "the cluster's" {
			t.Errorf("served: %s and %s", a, b)
		}
	}
	if st, err := os.Stat(file); err != nil || st.Mode().Perm() != 0o600 {
		t.Error(st.Mode(), err)
	}
	if err := errors.Join(o.Remove(), o.Remove()); err != nil || shown(o, "cloud.example.org") != "the cluster's" {
		t.Error(err)
	}
}
