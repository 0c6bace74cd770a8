//go:build lab

package labtest

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/coder/websocket"
)

// A user with only console privileges reads a guest's VNC greeting and a line from its serial port through another
// node, as Proxmox VE clients do.
func TestAUserSeesAGuestsConsolesThroughAnotherNode(t *testing.T) {
	r := open(t)
	g := r.Guest(130)
	g.params = map[string]string{"vga": "std"}
	g.On("n1")
	created := strings.Fields(r.Must("n2", "user add viewer@pve").out)
	v := r.newSession("n3")
	r.Eventually("the user can log in at n3", waitTimeout, func() error {
		return v.login("viewer@pve", created[len(created)-1])
	})
	v.mustGet("POST /nodes/n1/qemu/130/vncproxy", "403 Permission check failed (/vms/130, VM.Console)")
	r.Must("n1", "acl add /vms/130 viewer@pve PVEVMUser")
	r.Eventually("the user can open the console", waitTimeout, func() error {
		if got, _ := v.request("POST /nodes/n1/qemu/130/vncproxy"); got != "200 OK" {
			return fmt.Errorf("%s", got)
		}
		return nil
	})

	display, _ := v.console("n1", "130", "vncproxy")
	greeting := make([]byte, 12)
	if _, err := io.ReadFull(display, greeting); err != nil || string(greeting) != "RFB 003.008\n" {
		t.Fatalf("the display sent %q, %v", greeting, err)
	}
	port, ticket := v.console("n1", "130", "termproxy")
	if _, err := fmt.Fprintf(port, "viewer@pve:%s\n", ticket); err != nil {
		t.Fatal(err)
	}
	reported := make([]byte, 2)
	if _, err := io.ReadFull(port, reported); err != nil || string(reported) != "OK" {
		t.Fatalf("the terminal sent %q, %v", reported, err)
	}
	if _, err := io.WriteString(port, "0:7:status\r"); err != nil {
		t.Fatal(err)
	}
	// the guest's terminal echoes input
	if line, err := bufio.NewReader(port).ReadString('\n'); strings.TrimSpace(line) != "status" || err != nil {
		t.Fatalf("the guest sent %q, %v", line, err)
	}

	v.mustGet("POST /nodes/n1/termproxy", "403 Permission check failed (/nodes/n1, Sys.Console)")
	r.Must("n1", "acl add /nodes/n1 viewer@pve PVESysAdmin")
	r.Eventually("the user can open the node's console", waitTimeout, func() error {
		if got, _ := v.request("POST /nodes/n1/termproxy"); got != "200 OK" {
			return fmt.Errorf("%s", got)
		}
		return nil
	})
	node, ticket := v.open("/nodes/n1/", "termproxy")
	if _, err := fmt.Fprintf(node, "viewer@pve:%s\n", ticket); err != nil {
		t.Fatal(err)
	}
	const wantPrompt = "OKn1 login: "
	prompt := make([]byte, len(wantPrompt))
	if n, err := io.ReadFull(node, prompt); err != nil || string(prompt) != wantPrompt {
		t.Errorf("the node sent %q, %v; want %q", prompt[:n], err, wantPrompt)
	}
	_ = node.Close()

	r.Must("n2", "vm stop 130")
	if _, err := io.Copy(io.Discard, port); err != nil {
		t.Errorf("the terminal did not close when the guest stopped: %v", err)
	}
}

func (v *httpSession) console(node, id, what string) (conn net.Conn, ticket string) {
	v.r.t.Helper()
	return v.open("/nodes/"+node+"/qemu/"+id+"/", what)
}

// open gets a ticket from POST <path><what> and connects with it.
func (v *httpSession) open(path, what string) (conn net.Conn, ticket string) {
	v.r.t.Helper()
	status, data := v.request("POST " + path + what)
	ticket, _ = data["ticket"].(string)
	if ticket == "" {
		v.r.t.Fatalf("%s: %s", what, status)
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	v.r.t.Cleanup(cancel)
	at := fmt.Sprintf("https://10.10.1.%s:8006/api2/json%svncwebsocket?port=%s&vncticket=%s",
		strings.TrimPrefix(v.node, "n"), path, data["port"], url.QueryEscape(ticket))
	ws, _, err := websocket.Dial(ctx, at, &websocket.DialOptions{
		HTTPClient: v.client, Subprotocols: []string{"binary"},
		HTTPHeader: http.Header{"Cookie": {"PVEAuthCookie=" + url.QueryEscape(v.ticket)}},
	})
	if err != nil {
		v.r.t.Fatalf("%s: %v", what, err)
	}
	v.r.t.Cleanup(func() { _ = ws.CloseNow() })
	return websocket.NetConn(ctx, ws, websocket.MessageBinary), ticket
}
