package server_test

import (
	"bufio"
	"io"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/testutil"
)

// vncShell requests a ticket for n2 through n1, and connects.
func (c *consoleFixture) vncShell(form string, headers ...string) (net.Conn, map[string]any) {
	c.t.Helper()
	r := doRequest(c.t, c.front, "POST /nodes/n2/vncshell "+form, headers...)
	if r.status != "200 OK" {
		c.t.Fatal(r.status, r.body)
	}
	ws, status := c.dial(nodeAddress("n2", r.data), headers[0])
	if ws == nil {
		c.t.Fatal(status)
	}
	return websocket.NetConn(c.t.Context(), ws, websocket.MessageBinary), r.data
}

func TestAUserOpensAVNCShellThroughAnotherNode(t *testing.T) {
	c := openConsoles(t, server.Options{})
	typed := make(chan string, 1)
	c.n2.Console = func(port net.Conn) {
		line, _ := bufio.NewReader(port).ReadString('\r')
		typed <- line
	}
	for _, tc := range []struct{ form, secret, size, resize string }{
		{"websocket=1", "password", "\x03\x84\x01\xfe", "Resize 100 30"},
		{"width=720&height=408&cmd=login", "ticket", "\x02\xd0\x01\x98", "Resize 80 24"},
	} {
		before := len(c.n2.Calls())
		conn, data := c.vncShell(tc.form, as("sam"))
		logIn(t, conn, data[tc.secret].(string))
		expectRead(t, conn, "\x00\x00\x00\x00")
		_, _ = io.WriteString(conn, "\x01"+"\x04\x01\x00\x00\x00\x00\x00w"+"\x04\x01\x00\x00\x00\x00\xff\x0d")
		expectRead(t, conn, tc.size)
		if rest := testutil.Value(io.ReadAll(conn))(t); !strings.HasSuffix(string(rest), "Shell of n2") {
			t.Errorf("ServerInit ends with %q", rest)
		}
		if got := <-typed; got != "w\r" {
			t.Errorf("the shell read %q", got)
		}
		c.n2.WaitForConsoles()
		if calls, want := c.n2.Calls()[before:], []string{"Login", tc.resize}; !slices.Equal(calls, want) {
			t.Errorf("got %q, want %q", calls, want)
		}
	}
}

func TestVNCShellReportsWhyItCloses(t *testing.T) {
	c := openConsoles(t, server.Options{})
	c.n2.Console = func(port net.Conn) { _, _ = io.Copy(io.Discard, port) }

	conn, _ := c.vncShell("websocket=1", as("sam"))
	logIn(t, conn, "a guess")
	expectRead(t, conn, "\x00\x00\x00\x01")
	if _, err := io.ReadAll(conn); err == nil || !strings.Contains(err.Error(), "wrong password") {
		t.Errorf("with a wrong password: %v", err)
	}

	conn, data := c.vncShell("websocket=1", as("sam"))
	logIn(t, conn, data["password"].(string))
	_, _ = io.WriteString(conn, "\x01\x63")
	if _, err := io.ReadAll(conn); err == nil || !strings.Contains(err.Error(), "unknown type 99") {
		t.Errorf("after an invalid message: %v", err)
	}
	c.n2.WaitForConsoles() // both terminals were closed
}

func TestAVNCShellRefusesInvalidRequests(t *testing.T) {
	c := openConsoles(t, server.Options{})
	for _, tc := range []struct{ line, user, want string }{
		{"vncshell", "joe", "403 Permission check failed (/nodes/n2, Sys.Console)"},
		{"vncshell cmd=upgrade", "sam", "does not have a value in the enumeration"},
		{"vncshell width=4097", "sam", "maximum value of 4096"},
		{"vncshell websocket=0", "sam", "Sauh opens no VNC port"},
		{
			"spiceshell", "sam", "501 Method 'POST /nodes/n2/spiceshell' not implemented: Sauh has no SPICE server " +
				"for a node's shell; use termproxy or vncshell instead",
		},
	} {
		if r := doRequest(t, c.front, "POST /nodes/n2/"+tc.line, as(tc.user)); !strings.Contains(r.status+r.body,
			tc.want) {
			t.Errorf("%s: got %s %s, want %q", tc.line, r.status, r.body, tc.want)
		}
	}
	shell := nodeAddress("n2", doRequest(t, c.front, "POST /nodes/n2/vncshell", as("sam")).data)
	terminal := nodeAddress("n2", doRequest(t, c.front, "POST /nodes/n2/termproxy", as("sam")).data)
	for name, address := range map[string]string{
		"another size":       strings.Replace(shell, "-900x510", "-9000x5100", 1),
		"a termproxy ticket": strings.Replace(terminal, "port=5900", "port=5901", 1),
	} {
		if ws, got := c.dial(address, as("sam")); ws != nil || got != "401 permission denied - invalid PVEVNC ticket" {
			t.Errorf("%s: got %s", name, got)
		}
	}
	if calls := c.n2.Calls(); len(calls) > 0 {
		t.Errorf("a login was started: %q", calls)
	}
}
