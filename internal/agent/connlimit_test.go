package agent_test

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// serveTLS serves the node's API over TLS, and returns its address and a client configuration.
func serveTLS(n *agenttest.Node) (address string, client *tls.Config) {
	n.T.Helper()
	ca := testutil.Value(certs.NewCA("test", time.Now()))(n.T)
	self := testutil.Value(ca.Issue("n1", []string{"127.0.0.1"}, time.Now()))(n.T)
	dir := n.T.TempDir()
	files := certs.Files{
		CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "node.pem"), Key: filepath.Join(dir, "node.key"),
	}
	testutil.Must(n.T, self.Save(files.Cert, files.Key))
	testutil.Must(n.T, os.WriteFile(files.CA, certs.EncodeCert(ca.Cert), 0o600))
	n.Member.Certs = testutil.Value(certs.Open(files))(n.T)
	n.Member.Server = certs.ServerOptionalClient(self, ca.Cert, nil)
	n.Member.CustomCert = testutil.Value(certs.LoadCustom(filepath.Join(n.T.TempDir(), "own.pem"), self.Cert))(n.T)
	n.Member.Server.GetCertificate = n.Member.CustomCert.For
	var lc net.ListenConfig
	ln := testutil.Value(lc.Listen(n.T.Context(), "tcp", "127.0.0.1:0"))(n.T)
	srv := n.Agent.HTTPServer()
	srv.ReadHeaderTimeout = time.Hour // only the connection limit closes an idle connection
	n.Member.ServeOn(ln, srv)
	return ln.Addr().String(), &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
}

func TestIdleConnectionsDoNotLockOutClients(t *testing.T) {
	n := agenttest.NewNode(t)
	address, secure := serveTLS(n)
	ask := func(c *http.Client) {
		t.Helper()
		resp, err := c.Get("https://" + address + "/api2/json/access/domains")
		testutil.Must(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		testutil.Must(t, err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Error(resp.Status)
		}
	}
	var silent [1000]net.Conn
	for i := range silent {
		silent[i] = testutil.Value(net.Dial("tcp", address))(t)
		defer silent[i].Close()
		if i%100 == 99 { // an ordinary client
			transport := &http.Transport{TLSClientConfig: secure}
			ask(&http.Client{Transport: transport, Timeout: time.Minute})
			transport.CloseIdleConnections()
		}
	}
	var closed atomic.Int32
	for _, c := range silent {
		go func() {
			_, _ = c.Read(make([]byte, 1))
			closed.Add(1)
		}()
	}
	testutil.Eventually(t, "the excess connections are closed", func() bool {
		return len(silent)-int(closed.Load()) <= agent.MaxIdle
	})
}

func TestOversizedHeaderIsRejected(t *testing.T) {
	n := agenttest.NewNode(t)
	address, secure := serveTLS(n)
	transport := &http.Transport{TLSClientConfig: secure}
	defer transport.CloseIdleConnections()
	req := testutil.Value(http.NewRequestWithContext(t.Context(), http.MethodGet,
		"https://"+address+"/api2/json/access/domains", http.NoBody))(t)
	req.Header.Set("X", strings.Repeat("x", 2*agent.MaxHeaderBytes))
	resp, err := transport.RoundTrip(req)
	if err == nil {
		resp.Body.Close()
	}
	if err == nil && resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("%s", resp.Status)
	}
}

func TestNodeRecordsEvents(t *testing.T) {
	n := agenttest.NewNode(t)
	_, before, _ := n.Member.Backend.Events.Since(0)
	n.Put(model.GuestConfigKey("n2", 100), "name: web\n")
	if got, _, _ := n.Member.Backend.Events.Since(before); len(got) != 1 || got[0].Kind != api.EventGuest ||
		got[0].Node != "n2" {
		t.Errorf("the recorded events are %+v", got)
	}
	n.Close()
	select {
	case <-n.Member.Backend.Events.Done():
	default:
		t.Error("an event subscriber would keep the node from stopping")
	}
}

func TestCustomCertificateIsServedForItsName(t *testing.T) {
	n := agenttest.NewNode(t)
	address, secure := serveTLS(n)
	ca := testutil.Value(certs.NewCA("authority", time.Now()))(t)
	p := testutil.Value(ca.Issue("cloud.example.org", nil, time.Now()))(t)
	out := hostinfo.Settings{Paths: n.Agent.Opts.Paths, Own: n.Member.CustomCert}
	testutil.Must(t,
		out.SetCustomCertificate(string(certs.EncodeCert(p.Cert)), string(testutil.Value(certs.EncodeKey(p.Key))(t))))
	for name, want := range map[string]string{"cloud.example.org": "cloud.example.org", "n1": "n1", "": "n1"} {
		c := secure.Clone()
		c.ServerName = name
		conn := testutil.Value(tls.Dial("tcp", address, c))(t)
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
			t.Errorf("a client of %q sees the certificate of %s, want %s", name, got, want)
		}
		conn.Close()
	}
	testutil.WantError(t, out.SetCustomCertificate("nonsense", ""), model.ErrInvalid,
		"certificates: certificate does not match: tls: failed to find any PEM data in certificate input")
}
