package server_test

import (
	"bufio"
	"context"
	"crypto/des"
	"io"
	"log/slog"
	"math/bits"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// consoleFixture has two nodes: n1, which clients connect to, and n2, which has guest 102 and trusts n1's certificate.
// joe and his token may open consoles.
type consoleFixture struct {
	t      *testing.T
	front  *httptest.Server
	n1, n2 *demotest.Node
	log    logLines // of n2
}

// logLines is a log that can be read while the server writes it.
type logLines chan string

func (l logLines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

const consoleUsers = joe + "user:eve@pve:1:\ntoken:eve@pve!all:0:0:\nacl:1:/vms/102:eve@pve:PVEVMUser:\n" +
	"user:max@pve:1:\ntoken:max@pve!all:0:0:\nacl:1:/vms/102:max@pve:PVEAuditor:\n" +
	"user:sam@pve:1:\ntoken:sam@pve!all:0:0:\nacl:1:/nodes/n2:sam@pve:PVESysAdmin:\n"

func openConsoles(t *testing.T, opts server.Options) *consoleFixture {
	t.Helper()
	front, n1, _ := newAuthServer(t, consoleUsers)
	c := &consoleFixture{t: t, front: front, n1: n1, log: make(logLines, 100)}
	opts.Logger = slog.New(slog.NewTextHandler(c.log, nil))
	c.n2 = n1.StartMember("n2", opts)
	return c
}

// bootConsoles also starts guest 102, with a SPICE display.
func bootConsoles(t *testing.T, opts server.Options) *consoleFixture {
	t.Helper()
	c := openConsoles(t, opts)
	c.n2.Put(model.GuestConfigKey("n2", 102), "name: mail\nserial0: socket\nserial1: socket\nvga: qxl\n")
	c.n2.Boot(102)
	return c
}

func as(user string) string { return "Authorization: PVEAPIToken=" + user + "@pve!all=" + tokenSecret }

// proxy requests a ticket: POST …/<what>.
func (c *consoleFixture) proxy(what string, headers ...string) map[string]any {
	c.t.Helper()
	r := doRequest(c.t, c.front, "POST /nodes/n2/qemu/102/"+what, headers...)
	if r.status != "200 OK" {
		c.t.Fatalf("%s: %s", what, r.status)
	}
	return r.data
}

func address(guest string, of map[string]any) string {
	return "/nodes/n2/qemu/" + guest + "/vncwebsocket?port=" + of["port"].(string) + "&vncticket=" +
		url.QueryEscape(of["ticket"].(string))
}

func (c *consoleFixture) dial(path string, headers ...string) (*websocket.Conn, string) {
	c.t.Helper()
	h := http.Header{}
	for _, line := range headers {
		name, value, _ := strings.Cut(line, ": ")
		h.Set(name, value)
	}
	ws, resp, err := websocket.Dial(c.t.Context(), c.front.URL+api.Prefix+path,
		&websocket.DialOptions{HTTPClient: c.front.Client(), Subprotocols: []string{"binary"}, HTTPHeader: h})
	if resp == nil {
		c.t.Fatal(err)
	}
	if ws != nil {
		c.t.Cleanup(func() { _ = ws.CloseNow() })
	}
	return ws, resp.Status
}

// expectRead reads exactly want.
func expectRead(t *testing.T, conn io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	if n, err := io.ReadFull(conn, got); err != nil || string(got) != want {
		t.Fatalf("received %q, %v; want %q", got[:n], err, want)
	}
}

// logIn authenticates with a password, as noVNC does.
func logIn(t *testing.T, conn io.ReadWriter, password string) {
	t.Helper()
	expectRead(t, conn, "RFB 003.008\n")
	_, _ = io.WriteString(conn, "RFB 003.008\n")
	expectRead(t, conn, "\x01\x02")
	_, _ = io.WriteString(conn, "\x02")
	key, challenge := make([]byte, 8), make([]byte, 16)
	for i := range copy(key, password) {
		key[i] = bits.Reverse8(key[i])
	}
	if _, err := io.ReadFull(conn, challenge); err != nil {
		t.Fatal(err)
	}
	d, err := des.NewCipher(key)
	if err != nil {
		t.Fatal(err)
	}
	d.Encrypt(challenge, challenge)
	d.Encrypt(challenge[8:], challenge[8:])
	_, _ = conn.Write(challenge)
}

func TestVNCConsoleWorksThroughAnotherNode(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	c.n2.Display = func(port net.Conn) {
		line, _ := bufio.NewReader(port).ReadString('\n')
		_, _ = io.WriteString(port, "a picture after "+line)
	}
	cookie, csrf := login(t, c.front, "joe@pve", "joes password")
	for _, tc := range []struct{ form, password string }{
		{"vncproxy websocket=1&generate-password=1", "password"},
		{"vncproxy websocket=1", "ticket"},
		{"vncproxy", "ticket"},
	} {
		data := c.proxy(tc.form, cookie, csrf)
		if data["user"] != "joe@pve" || data["port"] != "5900" {
			t.Errorf("got %v", data)
		}
		// Another site's page can also open the display if it was given the ticket.
		ws, status := c.dial(address("102", data), cookie, "Origin: https://panel.example.org")
		if ws == nil {
			t.Fatal(status)
		}
		if ws.Subprotocol() != "binary" {
			t.Errorf("the protocol is %q", ws.Subprotocol())
		}
		conn := websocket.NetConn(t.Context(), ws, websocket.MessageBinary)
		logIn(t, conn, data[tc.password].(string))
		expectRead(t, conn, "\x00\x00\x00\x00")
		_, _ = io.WriteString(conn, "a click\n")
		if b, err := io.ReadAll(conn); string(b) != "a picture after a click\n" || err != nil {
			t.Errorf("got %q, %v; want the picture, and a clean close when the guest closes", b, err)
		}
	}
	c.n2.WaitForConsoles()
	for _, want := range []string{
		"method=POST path=/api2/json/nodes/n2/qemu/102/vncproxy result=OK",
		"method=GET path=/api2/json/nodes/n2/qemu/102/vncwebsocket result=OK with.port=5900 with.hidden=vncticket",
	} {
		if line := <-c.log; !strings.Contains(line, "msg=audit user=joe@pve from=127.0.0.1 "+want) {
			t.Errorf("the log has %s", line)
		}
	}
}

func TestWrongVNCPasswordClosesConnection(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	ws, status := c.dial(address("102", c.proxy("vncproxy", as("joe"))), as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	conn := websocket.NetConn(t.Context(), ws, websocket.MessageBinary)
	logIn(t, conn, "PVEVNC:6")
	expectRead(t, conn, "\x00\x00\x00\x01\x00\x00\x00\x0ewrong password")
	if _, err := conn.Read(make([]byte, 1)); websocket.CloseStatus(err) != websocket.StatusPolicyViolation {
		t.Errorf("the connection closed with %v", err)
	}
	c.n2.WaitForConsoles()
}

func TestATerminalTalksToTheSerialPort(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	c.n2.Console = func(port net.Conn) {
		line, _ := bufio.NewReader(port).ReadString('\n')
		_, _ = io.WriteString(port, "you typed "+line)
	}
	data := c.proxy("termproxy serial=serial1", as("joe"))
	if data["user"] != "joe@pve!all" || data["port"] != "5902" {
		t.Errorf("got %v", data)
	}
	ws, status := c.dial(address("102", data), as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	for i, text := range []string{
		data["user"].(string) + ":" + data["ticket"].(string) + "\n", "1:80:24:", "0:6:h", "ällo", "2", "0:1:\n",
	} {
		if err := ws.Write(t.Context(), websocket.MessageText, []byte(text)); err != nil { // as browsers do
			t.Fatal(err)
		}
		if i > 0 {
			continue
		}
		// in a message of its own, as clients expect
		if _, text, err := ws.Read(t.Context()); string(text) != "OK" || err != nil {
			t.Fatalf("got %q, %v", text, err)
		}
	}
	conn := websocket.NetConn(t.Context(), ws, websocket.MessageBinary)
	if b, err := io.ReadAll(conn); string(b) != "you typed hällo\n" || err != nil {
		t.Errorf("got %q, %v", b, err)
	}
	c.n2.WaitForConsoles()
}

func TestInvalidTerminalMessageClosesWithReason(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	data := c.proxy("termproxy", as("joe"))
	ws, status := c.dial(address("102", data), as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	_ = ws.Write(t.Context(), websocket.MessageText, []byte(data["user"].(string)+":"+data["ticket"].(string)+"\nls\r"))
	if err := readUntilClosed(t, ws); !strings.Contains(err.Error(), `invalid terminal message prefix \"ls\"`) {
		t.Errorf("the connection closed with %v", err)
	}
	c.n2.WaitForConsoles()
}

func TestMissingConsoleIsRefusedBeforeUpgrade(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	for line, want := range map[string]string{
		"999/vncproxy":               "500 Configuration file 'nodes/n2/qemu-server/999.conf' does not exist",
		"102/termproxy serial=com1":  "400 Parameter verification failed.",
		"102/termproxy serial=":      "400 Parameter verification failed.",
		"102/vncproxy websocket=yes": "400 Parameter verification failed.",
	} {
		if r := doRequest(t, c.front, "POST /nodes/n2/qemu/"+line, as("joe")); r.status != want {
			t.Errorf("%s: got %s, want %s", line, r.status, want)
		}
	}
	c.n2.Stop(102)
	if r := doRequest(t, c.front, "POST /nodes/n2/qemu/102/vncproxy", as("joe")); !strings.HasPrefix(r.status,
		"500 guest 102 is stopped") {
		t.Errorf("a stopped guest: %s", r.status)
	}
}

func TestConsoleRequiresPrivilegeAndTicket(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	if r := doRequest(t, c.front, "POST /nodes/n2/qemu/102/vncproxy",
		as("max")); r.status != "403 Permission check failed (/vms/102, VM.Console)" {
		t.Errorf("a user without the privilege requests a ticket: %s", r.status)
	}
	data := c.proxy("vncproxy", as("joe"))
	serial := address("102", map[string]any{"port": "5901", "ticket": data["ticket"]})
	const refused = "401 permission denied - invalid PVEVNC ticket"
	for _, tc := range []struct{ name, address, user, want string }{
		{"nobody", address("102", data), "X: y", "401 No ticket"},
		{"another user with the privilege", address("102", data), as("eve"), refused},
		{
			"another user without the privilege", address("102", data), as("max"),
			"403 Permission check failed (/vms/102, VM.Console)",
		},
		{"another port", serial, as("joe"), refused},
		{
			"an invalid port", "/nodes/n2/qemu/102/vncwebsocket?port=22&vncticket=x", as("joe"),
			"400 Parameter verification failed.",
		},
		{"a port that no guest has", "/nodes/n2/qemu/102/vncwebsocket?port=5999&vncticket=x", as("joe"), refused},
		{"another guest", address("100", data), as("joe"), refused},
	} {
		if ws, got := c.dial(tc.address, tc.user); ws != nil || got != tc.want {
			t.Errorf("%s: got %s, want %s", tc.name, got, tc.want)
		}
	}
	if r := doRequest(t, c.front, "GET "+address("102", data),
		as("joe")); r.status != "400 the console of VM 102 requires a WebSocket connection; use 'sauh vm console 102'" {
		t.Errorf("without a websocket: %s", r.status)
	}
	c.n1.ChangeUsers(func(b *access.Database) { delete(b.ACL, "/vms") })
	if ws, got := c.dial(address("102", data), as("joe")); ws != nil || !strings.HasPrefix(got, "403 ") {
		t.Errorf("a user who has since lost the privilege: %s", got)
	}
}

// frozenGuests accept console connections and never send anything.
type frozenGuests struct{ api.Guests }

func (frozenGuests) Console(context.Context, model.VMID, string) (io.ReadWriteCloser, error) {
	near, _ := net.Pipe()
	return near, nil
}

func TestUnresponsiveDisplayTimesOut(t *testing.T) {
	b := demotest.New(t).Backend
	b.Guests = frozenGuests{b.Guests}
	srv := httptest.NewServer(server.New(b, server.Options{
		Local: func(*http.Request) bool { return true }, StreamTimeout: 10 * time.Millisecond,
	}))
	defer srv.Close()
	if r := doRequest(
		t, srv, "POST /nodes/n1/qemu/100/vncproxy",
	); r.status != "500 cannot open the display of VM 100: no response within 10ms" {
		t.Errorf("got %s", r.status)
	}
}

// readUntilClosed reads until the console is closed.
func readUntilClosed(t *testing.T, ws *websocket.Conn) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for {
		if _, _, err := ws.Read(ctx); err != nil {
			if ctx.Err() != nil {
				t.Error("the console was not closed")
			}
			return err
		}
	}
}

func TestConsoleClosesWhenPrivilegeIsRevoked(t *testing.T) {
	c := bootConsoles(t, server.ConsoleCheckInterval(10*time.Millisecond))
	ws, status := c.dial("/sauh/nodes/n2/qemu/102/console", as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	c.n1.ChangeUsers(func(b *access.Database) { delete(b.ACL, "/vms") })
	if err := readUntilClosed(t, ws); !strings.Contains(err.Error(), "Permission check failed (/vms/102, VM.Console)") {
		t.Errorf("the connection closed with %v", err)
	}
	c.n2.WaitForConsoles()
}

func TestConsoleClosesWhenCredentialChanges(t *testing.T) {
	c := bootConsoles(t, server.ConsoleCheckInterval(10*time.Millisecond))
	ws, status := c.dial("/sauh/nodes/n2/qemu/102/console", as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	c.n1.ChangeUsers(func(b *access.Database) { b.Secrets["joe@pve!all"] = access.HashToken("another") })
	if err := readUntilClosed(t, ws); !strings.Contains(err.Error(), "log in again") {
		t.Errorf("the connection closed with %v", err)
	}
	c.n2.WaitForConsoles()
}

func TestIdleConsoleClientTimesOut(t *testing.T) {
	c := bootConsoles(t, server.ConsoleLoginTimeout(10*time.Millisecond))
	for _, what := range []string{"vncproxy", "termproxy"} {
		ws, status := c.dial(address("102", c.proxy(what, as("joe"))), as("joe"))
		if ws == nil {
			t.Fatal(status)
		}
		if err := readUntilClosed(t, ws); !strings.Contains(err.Error(), "login timed out") {
			t.Errorf("%s ends with %v", what, err)
		}
	}
	c.n2.WaitForConsoles()
	c = bootConsoles(t, server.Options{StreamTimeout: 50 * time.Millisecond})
	if _, status := c.dial("/sauh/nodes/n2/qemu/102/console", as("joe")); status != "101 Switching Protocols" {
		t.Fatal(status)
	}
	c.n2.WaitForConsoles() // the client does not read, so it never answers pings
}

func TestConsoleClosesWhenClientStopsReading(t *testing.T) {
	c := bootConsoles(t, server.Options{StreamTimeout: 200 * time.Millisecond})
	c.n2.Console = func(port net.Conn) {
		for line := []byte(strings.Repeat("and so on ", 10000)); ; {
			if _, err := port.Write(line); err != nil {
				return
			}
		}
	}
	if _, status := c.dial("/sauh/nodes/n2/qemu/102/console", as("joe")); status != "101 Switching Protocols" {
		t.Fatal(status)
	}
	c.n2.WaitForConsoles()
}

func TestAConsoleTakesNoOversizedMessages(t *testing.T) {
	c := bootConsoles(t, server.Options{})
	ws, status := c.dial("/sauh/nodes/n2/qemu/102/console", as("joe"))
	if ws == nil {
		t.Fatal(status)
	}
	_ = ws.Write(t.Context(), websocket.MessageBinary, make([]byte, 128<<10+1)) // it may be refused before it is sent
	if err := readUntilClosed(t, ws); websocket.CloseStatus(err) != websocket.StatusMessageTooBig {
		t.Errorf("the connection closed with %v", err)
	}
	c.n2.WaitForConsoles()
}
