package notify_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	core "sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

// certificate returns a server's configuration for 127.0.0.1, and a pool that trusts it.
func certificate(t *testing.T) (*tls.Config, *x509.CertPool) {
	server := httptest.NewTLSServer(nil)
	t.Cleanup(server.Close)
	pool := x509.NewCertPool()
	pool.AddCert(server.Certificate())
	return &tls.Config{Certificates: server.TLS.Certificates}, pool
}

func listen(t *testing.T) (l net.Listener, port string) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	_, port, _ = net.SplitHostPort(l.Addr().String())
	return l, port
}

func unresponsiveServer(t *testing.T) (port string) {
	l, port := listen(t)
	notifytest.Accept(t, l, func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) })
	return port
}

func (n *node) addSMTP(port string, settings ...string) {
	n.add(core.TypeSMTP, "mail",
		append(settings, "server", "127.0.0.1", "port", port, "from-address", "sauh@example.com")...)
}

const injection = "a\r\nBcc: x@example.com\r\n\r\n.\r\nMAIL FROM:<x@example.com>\r\n.dot é"

func (n *node) deliver(target string) notify.Result {
	return n.Deliver(n.t.Context(), notify.Delivery{Target: target, Notification: core.Notification{
		ID: "1.n1", Title: injection + strings.Repeat("é", 70), Message: injection, Severity: core.Error,
	}})
}

func TestMailIsEncryptedAndAuthenticatedAsConfigured(t *testing.T) {
	config, pool := certificate(t)
	for _, c := range [][2]string{
		{"tls", "PLAIN"}, {"starttls", "LOGIN"}, {"starttls", "PLAIN"}, {"insecure", "LOGIN"},
	} {
		server := &notifytest.SMTP{
			TLS: config, Implicit: c[0] == "tls", Mechanism: c[1], User: "joe", Password: "pass word",
		}
		l, port := listen(t)
		server.Serve(t, l)
		n := newCluster(t).node("n1")
		n.RootCAs = pool
		n.addSMTP(port, "mode", c[0], "username", "joe", "password", "pass word", "author", `Sauh, "é" <x@y>`,
			"mailto", "ops@example.com", "mailto-user", "root@pam")
		if r := n.deliver("mail"); r != (notify.Result{Sent: true}) || len(server.Mails()) != 1 {
			t.Fatalf("%s: %+v, %d mails", c, r, len(server.Mails()))
		}
		m := server.Mails()[0]
		from, err := m.Header.AddressList("From")
		testutil.Must(t, err)
		if m.Encrypted != (c[0] != "insecure") || m.User != "joe" || m.Header.Get("Bcc") != "" ||
			!slices.Equal(m.To, []string{"ops@example.com", "root@example.com"}) ||
			len(from) != 1 || from[0].Name != `Sauh, "é" <x@y>` ||
			m.Subject != core.OneLine(injection)+strings.Repeat("é", 70) ||
			m.Body != strings.ReplaceAll(injection, "\r", "")+"\n" {
			t.Errorf("%s: got %+v", c, m)
		}
	}
}

func TestMailErrorsExplainTheProblemWithoutThePassword(t *testing.T) {
	config, pool := certificate(t)
	for _, c := range []struct {
		server     *notifytest.SMTP
		mode, want string
		roots      *x509.CertPool
	}{
		{&notifytest.SMTP{Mechanism: "PLAIN"}, "starttls", "does not offer STARTTLS", pool},
		{&notifytest.SMTP{TLS: config}, "tls", "set the mode to starttls", pool},
		{&notifytest.SMTP{TLS: config}, "starttls", "unknown authority", x509.NewCertPool()},
		{&notifytest.SMTP{TLS: config, Implicit: true}, "tls", "unknown authority", x509.NewCertPool()},
		{&notifytest.SMTP{TLS: config}, "starttls", "neither PLAIN nor LOGIN", pool},
		{&notifytest.SMTP{TLS: config, Mechanism: "PLAIN"}, "starttls", "joe <masked> <masked>", pool},
	} {
		l, port := listen(t)
		c.server.Serve(t, l)
		n := newCluster(t).node("n1")
		n.RootCAs = c.roots
		n.addSMTP(port, "mode", c.mode, "username", "joe", "password", "hunter2", "mailto", "ops@example.com")
		if r := n.deliver("mail"); r.Sent || !strings.Contains(r.Error, c.want) || len(c.server.Mails()) > 0 {
			t.Errorf("got %+v, want %q", r, c.want)
		}
	}
}

func TestOneBadRecipientDoesNotKeepMailFromTheOthers(t *testing.T) {
	server := &notifytest.SMTP{Refuse: map[string]string{"gone@example.com": "550 unknown"}}
	l, port := listen(t)
	server.Serve(t, l)
	n := newCluster(t).node("n1")
	n.addSMTP(port, "mode", "insecure", "mailto", "gone@example.com", "mailto", "ops@example.com", "mailto-user",
		"joe@pve")
	r := n.deliver("mail")
	if !r.Sent || !strings.Contains(r.Error, "gone@example.com: 550") ||
		!strings.Contains(r.Error, "joe@pve has no valid") {
		t.Errorf("got %+v", r)
	}
	if mails := server.Mails(); len(mails) != 1 || !slices.Equal(mails[0].To, []string{"ops@example.com"}) {
		t.Errorf("got %+v", mails)
	}
}

func TestUnresponsiveServerTimesOut(t *testing.T) {
	n, port := newCluster(t).node("n1"), unresponsiveServer(t)
	n.Timing.Send = 50 * time.Millisecond
	n.addSMTP(port, "mode", "insecure", "mailto", "ops@example.com")
	n.add(core.TypeWebhook, "http", "method", "post", "url", "http://127.0.0.1:"+port)
	n.add(core.TypeWebhook, "https", "method", "post", "url", "https://127.0.0.1:"+port)
	for _, target := range []string{"mail", "http", "https"} {
		if r := n.deliver(target); r != (notify.Result{Error: "no response within 50ms"}) {
			t.Errorf("%s: got %+v", target, r)
		}
	}
}

func TestWebhooksAndGotifyOverTLS(t *testing.T) {
	hook := new(notifytest.Webhook)
	server := httptest.NewTLSServer(hook)
	defer server.Close()
	n := newCluster(t).node("n1")
	n.add(core.TypeWebhook, "hook", "method", "put", "url", server.URL+"/{{ secrets.key }}", "secret",
		pair("key", "s3cret"),
		"header", pair("X-Message", "{{ message }}"), "body", b64("{{ message }}"))
	n.add(core.TypeGotify, "phone", "server", server.URL+"/", "token", "t0ken")
	n.RootCAs = x509.NewCertPool()
	if r := n.deliver("hook"); r.Sent || !strings.Contains(r.Error, "unknown authority") ||
		strings.Contains(r.Error, "s3cret") {
		t.Errorf("with an untrusted certificate: %+v", r)
	}
	n.RootCAs.AddCert(server.Certificate())
	testutil.Must(t, n.TestTarget(t.Context(), "phone"))
	if r := n.deliver("hook"); !r.Sent {
		t.Fatal(r)
	}
	gotify, webhook := hook.Requests()[0], hook.Requests()[1]
	if gotify.URI != "/message" || gotify.Header.Get("X-Gotify-Key") != "t0ken" ||
		!strings.Contains(gotify.Body, `"priority":1,"title":"[demo] Test notification"`) {
		t.Errorf("Gotify got %+v", gotify)
	}
	if webhook.Method != "PUT" || webhook.URI != "/s3cret" || webhook.Body != injection ||
		webhook.Header.Get("Bcc") != "" ||
		webhook.Header.Get("X-Message") != core.OneLine(injection) ||
		webhook.Header.Get("Sauh-Notification-Id") != "1.n1" {
		t.Errorf("the webhook got %+v", webhook)
	}
	hook.Refuse(func(r notifytest.Request) int {
		return map[string]int{"/s3cret": http.StatusTemporaryRedirect}[r.URI]
	})
	if r := n.deliver("hook"); r.Sent || !strings.Contains(r.Error, "redirects are not followed") ||
		len(hook.Requests()) != 2 {
		t.Errorf("after a redirect: %+v", r)
	}
}

func TestTheHTTPProxyIsUsedOnlyIfTheTargetCannotBeReachedDirectly(t *testing.T) {
	c := newCluster(t)
	n, proxy := c.node("n1"), new(notifytest.Webhook)
	server := httptest.NewServer(proxy)
	defer server.Close()
	c.putFile(n, "datacenter.cfg", "http_proxy: "+server.URL+"\n")
	n.add(core.TypeWebhook, "near", "method", "post", "url", c.url)
	// No connection is attempted for a port that is out of range.
	n.add(core.TypeWebhook, "far", "method", "post", "url", "http://target.invalid:99999/a", "body",
		b64("{{ severity }}"))
	n.add(core.TypeWebhook, "local", "method", "post", "url", "http://127.0.0.1:99999/")
	near, far, local := n.deliver("near"), n.deliver("far"), n.deliver("local")
	got := proxy.Requests()
	if !near.Sent || !far.Sent || local.Sent || len(c.hook.Requests()) != 1 || len(got) != 1 || got[0].Body != "error" {
		t.Errorf("got %+v, %+v and %+v, and the proxy got %+v", near, far, local, got)
	}
}
