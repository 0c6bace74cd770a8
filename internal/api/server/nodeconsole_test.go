package server_test

import (
	"bufio"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
)

func nodeAddress(node string, of map[string]any) string {
	return "/nodes/" + node + "/vncwebsocket?port=" + of["port"].(string) + "&vncticket=" +
		url.QueryEscape(of["ticket"].(string))
}

// root is logged in directly; other permitted users get the node's login prompt.
func TestNodeShellWorksThroughAnotherNode(t *testing.T) {
	c := openConsoles(t, server.Options{})
	cookie, csrf := login(t, c.front, "root@pam", demotest.HostPassword)
	c.n2.Console = func(port net.Conn) {
		line, _ := bufio.NewReader(port).ReadString('\n')
		_, _ = io.WriteString(port, "you typed "+line)
	}
	for _, who := range []struct {
		headers []string
		calls   []string
	}{
		{[]string{cookie, csrf}, []string{"Login root", "Resize 80 24"}},
		{[]string{as("sam")}, []string{"Login", "Resize 80 24"}},
	} {
		before := len(c.n2.Calls())
		r := doRequest(t, c.front, "POST /nodes/n2/termproxy cmd=login", who.headers...)
		if r.status != "200 OK" {
			t.Fatal(r.status, r.body)
		}
		ws, status := c.dial(nodeAddress("n2", r.data), who.headers[0])
		if ws == nil {
			t.Fatal(status)
		}
		for _, text := range []string{
			r.data["user"].(string) + ":" + r.data["ticket"].(string) + "\n", "1:80:24:", "0:3:ls\n",
		} {
			if err := ws.Write(t.Context(), websocket.MessageText, []byte(text)); err != nil {
				t.Fatal(err)
			}
		}
		if b, err := io.ReadAll(
			websocket.NetConn(t.Context(), ws, websocket.MessageBinary),
		); string(b) != "OKyou typed ls\n" || err != nil {
			t.Errorf("got %q, %v", b, err)
		}
		c.n2.WaitForConsoles()
		if calls := c.n2.Calls()[before:]; !slices.Equal(calls, who.calls) {
			t.Errorf("%q, want %q", calls, who.calls)
		}
	}
}

func TestNodeConsoleRequiresPrivilegeAndTicket(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	if r := doRequest(t, c.front, "POST /nodes/n2/termproxy",
		as("joe")); r.status != "403 Permission check failed (/nodes/n2, Sys.Console)" {
		t.Errorf("a user without the privilege requests a ticket: %s", r.status)
	}
	if r := doRequest(t, c.front, "POST /nodes/n2/termproxy cmd=upgrade", as("sam")); !strings.HasPrefix(r.status,
		"400 ") {
		t.Errorf("a command other than login: %s", r.status)
	}
	data, guest := doRequest(t, c.front, "POST /nodes/n2/termproxy", as("sam")).data, c.proxy("termproxy", as("joe"))
	const refused = "401 permission denied - invalid PVEVNC ticket"
	for _, tc := range []struct{ name, address, user, want string }{
		{"nobody", nodeAddress("n2", data), "X: y", "401 No ticket"},
		{
			"a user without the privilege", nodeAddress("n2", data), as("joe"),
			"403 Permission check failed (/nodes/n2, Sys.Console)",
		},
		{"a guest's ticket", nodeAddress("n2", guest), as("sam"), refused},
		{"a ticket of the node for a guest", address("102", data), as("joe"), refused},
	} {
		if ws, got := c.dial(tc.address, tc.user); ws != nil || got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
	if r := doRequest(t, c.front, "GET "+nodeAddress("n2", data),
		as("sam")); r.status != "400 the console of node n2 requires a WebSocket connection" {
		t.Errorf("without a websocket: %s", r.status)
	}
	c.n1.ChangeUsers(func(b *access.Database) { delete(b.ACL, "/nodes/n2") })
	if ws, got := c.dial(nodeAddress("n2", data), as("sam")); ws != nil || !strings.HasPrefix(got, "403 ") {
		t.Errorf("a user who has since lost the privilege: %s", got)
	}
	if calls := c.n2.Calls(); len(calls) > 0 {
		t.Errorf("a login was opened: %q", calls)
	}
}
