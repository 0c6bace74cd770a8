//go:build lab

package labtest

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	labguest "sauh.dev/sauh/internal/lab/guest"
)

// The test uses two TCP ports of the test guest: its web server and its write verification log (the ledger).
func TestFirewallFiltersAndMigratesWithItsGuest(t *testing.T) {
	r := open(t)
	g := r.Guest(119)
	g.params = map[string]string{"net0": "virtio,bridge=vmbr0,firewall=1"}
	g.On("n1")
	rules := func(node string) string { return "/nodes/" + node + "/qemu/119/firewall/rules" }
	const web, ledger = labguest.HTTPPort, labguest.LedgerPort

	r.Must("n1", "api post "+rules("n1")+" type=in action=ACCEPT macro=HTTP enable=1")
	r.Must("n1", "api put /nodes/n1/qemu/119/firewall/options enable=1")
	r.Must("n2", "api put /cluster/firewall/options enable=1")
	g.MustRefuse(ledger)
	old, err := g.connect(web, waitTimeout)
	if err != nil {
		t.Fatalf("a port that a rule allows: %v", err)
	}
	defer old.Close()
	r.Must("n3", "api delete "+rules("n1")+"/0")
	g.MustRefuse(web)
	if err := sendRequest(old); err != nil {
		t.Errorf("an established connection: %v", err)
	}

	// The next packet comes from outside, to a node that has never seen the connection.
	g.Migrate("n1", "n2", true)
	if err := sendRequest(old); err != nil {
		t.Errorf("a connection established before the migration: %v", err)
	}
	if c, err := g.connect(web, connectTimeout); err == nil {
		t.Errorf("%v connects after the migration to a port that no rule allows", c.LocalAddr())
	}
	r.Must("n1", "api post "+rules("n2")+" type=in action=ACCEPT macro=HTTP enable=1")
	g.MustRespond(waitTimeout)
	g.MustRefuse(ledger)
}

// MustRefuse waits until connections to a port fail.
func (g *guest) MustRefuse(port int) {
	g.r.t.Helper()
	g.r.Eventually(fmt.Sprintf("port %d of guest %s refuses connections", port, g.id), waitTimeout, func() error {
		c, err := g.connect(port, connectTimeout)
		if err != nil {
			return nil
		}
		return errors.Join(errors.New("it accepts them"), c.Close())
	})
}

// sendRequest sends a request over an established connection.
func sendRequest(c net.Conn) error {
	_ = c.SetDeadline(time.Now().Add(waitTimeout))
	if _, err := io.WriteString(c, "GET /stats HTTP/1.1\r\nHost: guest\r\n\r\n"); err != nil {
		return err
	}
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}
