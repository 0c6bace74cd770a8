package portrelay

import (
	"context"
	"errors"
	"io"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/testutil"
)

// fakeCluster has a node that is unreachable and one that leads to an echo server on the loopback.
type fakeCluster struct {
	ports    []Port
	err      error
	echo     map[string]string // addresses by network
	reported []lab.HostPort
}

func (c *fakeCluster) Ports(context.Context) ([]Port, error) { return c.ports, c.err }
func (c *fakeCluster) Report(ports []lab.HostPort)           { c.reported = ports }
func (c *fakeCluster) Nodes(context.Context) []string        { return []string{"cut", "up"} }

func (c *fakeCluster) Dial(_ context.Context, network, address string) (net.Conn, error) {
	if !strings.HasPrefix(address, "up:") {
		return nil, errors.New("no route to host")
	}
	return net.Dial(network, c.echo[network])
}

func newRelay(t *testing.T) (*relay, *fakeCluster) {
	tcp := testutil.Value(net.Listen("tcp4", "127.0.0.1:0"))(t)
	udp := testutil.Value(net.ListenPacket("udp4", "127.0.0.1:0"))(t)
	go func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			io.Copy(c, c)
			c.Close()
		}
	}()
	go func() {
		buf := make([]byte, 100)
		for n, from, err := udp.ReadFrom(buf); err == nil; n, from, err = udp.ReadFrom(buf) {
			udp.WriteTo(buf[:n], from)
		}
	}()
	c := &fakeCluster{echo: map[string]string{"tcp4": tcp.Addr().String(), "udp4": udp.LocalAddr().String()}}
	r := &relay{cluster: c, open: map[Port]io.Closer{}}
	t.Cleanup(func() {
		r.close()
		tcp.Close()
		udp.Close()
	})
	return r, c
}

func mustEcho(t *testing.T, p Port) {
	t.Helper()
	c := testutil.Value(net.Dial(p.Protocol, "127.0.0.1:"+strconv.Itoa(p.Number)))(t)
	defer c.Close()
	c.SetDeadline(time.Now().Add(testutil.Timeout))
	for _, text := range []string{"one", "two"} {
		io.WriteString(c, text)
		got := make([]byte, len(text))
		if _, err := io.ReadFull(c, got); err != nil || string(got) != text {
			t.Fatalf("%v: got %q, %v; want %q", p, got, err, text)
		}
	}
}

func TestBusyPortIsReportedThenRelayedUntilForwardIsRemoved(t *testing.T) {
	r, c := newRelay(t)
	occupied := testutil.Value(net.Listen("tcp4", "127.0.0.1:0"))(t)
	p := Port{"tcp", occupied.Addr().(*net.TCPAddr).Port}
	c.ports = []Port{p, p} // from two nodes
	r.reconcile(t.Context())
	if len(c.reported) != 1 || !strings.Contains(c.reported[0].Error, "another program uses it") {
		t.Errorf("while the port is taken, the report is %+v", c.reported)
	}
	occupied.Close()
	r.reconcile(t.Context())
	if len(c.reported) != 1 || c.reported[0].Error != "" {
		t.Errorf("once the port is free, the report is %+v", c.reported)
	}
	mustEcho(t, p)

	c.ports, c.err = nil, errors.New("no node responds")
	r.reconcile(t.Context())
	mustEcho(t, p)

	c.err = nil
	r.reconcile(t.Context())
	testutil.Value(net.Listen("tcp4", occupied.Addr().String()))(t).Close()
	if len(c.reported) != 0 {
		t.Errorf("without forwards, the report is %+v", c.reported)
	}
}

func TestDatagramsAreRelayedInBothDirections(t *testing.T) {
	r, c := newRelay(t)
	free := testutil.Value(net.ListenPacket("udp4", "127.0.0.1:0"))(t)
	p := Port{"udp", free.LocalAddr().(*net.UDPAddr).Port}
	free.Close()
	c.ports = []Port{p}
	r.reconcile(t.Context())
	if len(c.reported) != 1 || c.reported[0].Error != "" {
		t.Fatalf("the report is %+v", c.reported)
	}
	mustEcho(t, p)
	mustEcho(t, p) // another client
}
