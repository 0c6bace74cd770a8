package server_test

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// openSPICE gives both nodes the same signing key, as in a cluster.
func openSPICE(t *testing.T, opts server.Options) *consoleFixture {
	t.Helper()
	c := bootConsoles(t, opts)
	c.n1.ChangeUsers(func(b *access.Database) { b.Keys = b.Keys.Rotate(time.Now(), make([]byte, access.KeySize)) })
	return c
}

// tunnel sends a viewer's CONNECT to n1, and returns the connection and the status of the response.
func (c *consoleFixture) tunnel(host any) (net.Conn, string) {
	c.t.Helper()
	dialer := tls.Dialer{Config: c.front.Client().Transport.(*http.Transport).TLSClientConfig}
	conn := testutil.Value(dialer.DialContext(c.t.Context(), "tcp", c.front.Listener.Addr().String()))(c.t)
	c.t.Cleanup(func() { _ = conn.Close() })
	testutil.Value(fmt.Fprintf(conn, "CONNECT %s:61000 HTTP/1.0\r\n\r\n", host))(c.t)
	response, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: http.MethodHead})
	testutil.Must(c.t, err)
	defer response.Body.Close()
	return conn, response.Status
}

// spiceChannel opens a channel to n2 with the response of spiceproxy, and checks that the guest echoes on it.
func (c *consoleFixture) spiceChannel(config map[string]any) net.Conn {
	c.t.Helper()
	conn, status := c.tunnel(config["host"])
	if status != "200 OK" {
		c.t.Fatalf("CONNECT: %s", status)
	}
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM([]byte(strings.ReplaceAll(config["ca"].(string), `\n`, "\n")))
	channel := tls.Client(conn, &tls.Config{RootCAs: pool, ServerName: "n2"})
	testutil.Value(io.WriteString(channel, "REDQ"))(c.t)
	// A read returns one TLS record. spice-gtk needs the last byte in a record of its own.
	record := make([]byte, 16)
	if n, err := channel.Read(record); err != nil || string(record[:n]) != "RED" {
		c.t.Fatalf("the first record is %q, %v", record[:n], err)
	}
	expectRead(c.t, channel, "Q")
	return channel
}

func TestSPICEProxyErrors(t *testing.T) {
	transcript(t, "spice", demotest.New(t), `
POST /nodes/n1/qemu/100/spiceproxy?proxy=n1:3128
POST /nodes/n1/qemu/101/spiceproxy
POST /nodes/n1/qemu/102/spiceproxy
POST /nodes/n1/qemu/999/spiceproxy
`)
}

func TestASPICEViewerReachesOnlyItsGuestThroughAnotherNode(t *testing.T) {
	c := openSPICE(t, server.Options{})
	const forbidden = "403 Permission check failed (/vms/102, VM.Console)"
	if r := doRequest(t, c.front, "POST /nodes/n2/qemu/102/spiceproxy", as("max")); r.status != forbidden {
		t.Errorf("a user without the privilege: %s", r.status)
	}
	config := c.proxy("spiceproxy?proxy=n1.example.org", as("joe"))
	for key, want := range map[string]string{
		"type": "spice", "title": "VM 102 - mail", "proxy": "http://n1.example.org:8006", "tls-port": "61000",
		"host-subject": "O=Sauh,CN=n2",
	} {
		if got := fmt.Sprint(config[key]); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
	c.spiceChannel(config)
	want := []string{`QMP.expire_password {"protocol":"spice","time":"+30"}`, "SPICE.DialSPICE 102"}
	if got := c.n2.Calls()[1:]; !slices.Equal(got, want) {
		t.Errorf("n2 received %q, want %q", got, want)
	}

	for _, host := range []string{"n2", strings.Replace(config["host"].(string), ".102.", ".100.", 1)} {
		if _, status := c.tunnel(host); status != "401 invalid or expired SPICE ticket" {
			t.Errorf("CONNECT %s: %s", host, status)
		}
	}
	for range 14 {
		c.spiceChannel(config)
	}
	last := c.spiceChannel(config)
	if _, status := c.tunnel(config["host"]); status != "502 the guest's node refused the SPICE ticket" {
		t.Errorf("the 17th channel: %s", status)
	}
	testutil.Must(t, last.Close())
	testutil.Eventually(t, "a closed channel no longer counts", func() bool {
		_, status := c.tunnel(config["host"])
		return status == "200 OK"
	})
	if again := c.proxy("spiceproxy", as("joe")); again["password"] == config["password"] {
		t.Error("two tickets have the same password")
	}
}

func TestASPICESessionEndsWhenThePrivilegeIsRevoked(t *testing.T) {
	c := openSPICE(t, server.ConsoleCheckInterval(10*time.Millisecond))
	config := c.proxy("spiceproxy", as("eve"))
	channel := c.spiceChannel(config)
	c.n1.ChangeUsers(func(b *access.Database) { delete(b.ACL, "/vms/102") })
	if n, err := channel.Read(make([]byte, 1)); err == nil {
		t.Errorf("read %d bytes from a revoked session", n)
	}
	if _, status := c.tunnel(config["host"]); status == "200 OK" {
		t.Error("the ticket still opens channels")
	}
}

func TestSpiceconfigIsAConnectionFile(t *testing.T) {
	c := openSPICE(t, server.Options{})
	post := func(user string) (status, contentType, body string) {
		address := c.front.URL + "/api2/spiceconfig/nodes/n2/qemu/102/spiceproxy"
		request := testutil.Value(http.NewRequestWithContext(t.Context(), http.MethodPost, address, http.NoBody))(t)
		request.Header.Set("Authorization", strings.TrimPrefix(as(user), "Authorization: "))
		response, err := c.front.Client().Do(request)
		testutil.Must(t, err)
		defer response.Body.Close()
		return response.Status, response.Header.Get("Content-Type"),
			string(testutil.Value(io.ReadAll(response.Body))(t))
	}
	status, contentType, body := post("joe")
	if status != "200 OK" || contentType != "application/x-virt-viewer;charset=UTF-8" ||
		!strings.HasPrefix(body, "[virt-viewer]\ntype=spice\ntitle=VM 102 - mail\nhost=pvespiceproxy.") {
		t.Errorf("%s, %s:\n%s", status, contentType, body)
	}
	if status, _, _ := post("max"); status != "403 Permission check failed (/vms/102, VM.Console)" {
		t.Errorf("a user without the privilege: %s", status)
	}
}
