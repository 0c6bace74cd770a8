package agent

import (
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
)

// secured serves the API of the node as to other machines, and returns where, and how to speak to it.
func (n *node) secured() (address string, client *tls.Config) {
	n.t.Helper()
	ca := must1(certs.NewCA("test", time.Now()))(n.t)
	self := must1(ca.Issue("n1", []string{"127.0.0.1"}, time.Now()))(n.t)
	n.m.server = certs.ServerOptionalClient(self, ca.Cert, nil)
	n.m.own = must1(certs.LoadOwn(filepath.Join(n.t.TempDir(), "own.pem"), self.Cert))(n.t)
	n.m.server.GetCertificate = n.m.own.For
	var lc net.ListenConfig
	ln := must1(lc.Listen(n.t.Context(), "tcp", "127.0.0.1:0"))(n.t)
	srv := n.a.httpServer()
	srv.ReadHeaderTimeout = time.Hour // only the connection limit closes a silent connection
	n.m.serveOn(ln, srv)
	return ln.Addr().String(), &tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13}
}

func TestAThousandConnectionsThatSendNothingKeepNobodyOut(t *testing.T) {
	n := newNode(t)
	address, secure := n.secured()
	ask := func(c *http.Client) {
		t.Helper()
		resp, err := c.Get("https://" + address + "/api2/json/access/domains")
		must(t, err)
		_, err = io.Copy(io.Discard, resp.Body)
		must(t, err)
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			t.Error(resp.Status)
		}
	}
	var silent [1000]net.Conn
	for i := range silent {
		silent[i] = must1(net.Dial("tcp", address))(t)
		defer silent[i].Close()
		if i%100 == 99 { // somebody comes, asks, and goes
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
	eventually(t, "the excess is closed", func() bool { return len(silent)-int(closed.Load()) <= mostWaiting })
}

func TestAHeadOfARequestIsNoPlaceForMegabytes(t *testing.T) {
	n := newNode(t)
	address, secure := n.secured()
	transport := &http.Transport{TLSClientConfig: secure}
	defer transport.CloseIdleConnections()
	req := must1(http.NewRequestWithContext(t.Context(), http.MethodGet, "https://"+address+"/api2/json/access/domains", http.NoBody))(t)
	req.Header.Set("X", strings.Repeat("x", 2*longestHead))
	resp, err := transport.RoundTrip(req)
	if err == nil {
		resp.Body.Close()
	}
	if err == nil && resp.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("%s", resp.Status)
	}
}

func TestTheNodeRemembersWhatChanged(t *testing.T) {
	n := newNode(t)
	_, before, _ := n.m.roles.Events.Since(0)
	n.put(model.GuestConfigKey("n2", 100), "name: web\n")
	if got, _, _ := n.m.roles.Events.Since(before); len(got) != 1 || got[0].Kind != api.EventGuest || got[0].Node != "n2" {
		t.Errorf("it remembers %+v", got)
	}
	n.close()
	select {
	case <-n.m.roles.Events.Done():
	default:
		t.Error("who follows would keep the node from ending")
	}
}

func TestANodeShowsItsOwnCertificateToWhoAsksByItsName(t *testing.T) {
	n := newNode(t)
	address, secure := n.secured()
	ca := must1(certs.NewCA("authority", time.Now()))(t)
	p := must1(ca.Issue("cloud.example.org", nil, time.Now()))(t)
	out := surroundings{n.a.opts.Paths, n.m.own}
	must(t, out.SetOwnCertificate(string(certs.EncodeCert(p.Cert)), string(must1(certs.EncodeKey(p.Key))(t))))
	for name, want := range map[string]string{"cloud.example.org": "cloud.example.org", "n1": "n1", "": "n1"} {
		c := secure.Clone()
		c.ServerName = name
		conn := must1(tls.Dial("tcp", address, c))(t)
		if got := conn.ConnectionState().PeerCertificates[0].Subject.CommonName; got != want {
			t.Errorf("who asks for %q sees the certificate of %s, want %s", name, got, want)
		}
		conn.Close()
	}
	refused(t, out.SetOwnCertificate("nonsense", ""), model.ErrInvalid, "certificates: certificate does not match: tls: failed to find any PEM data in certificate input")
}
