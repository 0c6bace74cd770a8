package client

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/testutil"
)

func TestALoginSurvivesNewCertificatesForTheServersName(t *testing.T) {
	ca := testutil.Value(certs.NewCA("lab", time.Now()))(t)
	issue := func() *tls.Certificate {
		text := testutil.Value(ca.IssueShared(netip.MustParseAddr("127.0.0.1"), "", time.Now()))(t)
		return testutil.Value(certs.ParseWithKey(text))(t)
	}
	sum := func(c *tls.Certificate) string {
		return fingerprint(tls.ConnectionState{PeerCertificates: []*x509.Certificate{c.Leaf}})
	}
	var named atomic.Pointer[tls.Certificate]
	own := issue()
	named.Store(issue())
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, `{"data":null}`)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{
		Certificates:   []tls.Certificate{*own},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return named.Load(), nil },
	}
	server.StartTLS()
	defer server.Close()
	address := strings.Replace(server.URL, "127.0.0.1", "localhost", 1)
	connect := func(pinned string) error {
		c := New(Options{URL: address, Fingerprint: pinned})
		defer c.Close()
		return c.get(t.Context(), "/version", nil, nil)
	}
	first := sum(named.Load())
	for expected, want := range map[string]string{"": sum(own), sum(own): sum(own), first: first} {
		got, err := New(Options{URL: address}).Fingerprint(t.Context(), func(s string) bool { return s == expected })
		if testutil.Must(t, errors.Join(err, connect(got))); got != want {
			t.Errorf("expecting %q, the fingerprint is %s", expected, got)
		}
	}
	named.Store(issue())
	testutil.Must(t, connect(sum(own)))
	if err := connect(first); err == nil || !strings.Contains(err.Error(), "differs from the trusted one") {
		t.Errorf("with a replaced certificate: %v", err)
	}
}
