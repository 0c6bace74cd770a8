// Package portrelay makes a lab cluster's port forwards reachable on the host's loopback, as a router in front of a
// real cluster would. It only reads the cluster's forwards; the nodes pass each connection on to the guest.
//
// Invariant: it listens only on 127.0.0.1, and a port stays open while no node responds, so that clients can reconnect
// after a failover. Start reading with [Run].
package portrelay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/lab"
)

// Port is a forward's port, which is the same on the nodes and on the host.
type Port struct {
	Protocol string // tcp or udp
	Number   int
}

// Cluster is what the relay needs of a lab.
type Cluster interface {
	// Ports lists the forwards. An error keeps the current ones.
	Ports(ctx context.Context) ([]Port, error)
	// Nodes returns the addresses of the nodes that are up.
	Nodes(ctx context.Context) []string
	// Dial connects to an address in the lab.
	Dial(ctx context.Context, network, address string) (net.Conn, error)
	// Report receives the ports after each change.
	Report(ports []lab.HostPort)
}

// pollInterval is shorter than a guest takes to boot, so the port is open when its first login is printed.
const pollInterval = 500 * time.Millisecond

// Run keeps the host's ports in sync with the cluster's forwards until ctx is done.
func Run(ctx context.Context, c Cluster) {
	r := relay{cluster: c, open: map[Port]io.Closer{}}
	defer r.close()
	c.Report(nil)
	for {
		r.reconcile(ctx)
		if !wait.Sleep(ctx, pollInterval) {
			return
		}
	}
}

type relay struct {
	cluster  Cluster
	open     map[Port]io.Closer
	reported []lab.HostPort
	wg       sync.WaitGroup
}

// close returns when all connections have ended, which they do with their context.
func (r *relay) close() {
	for _, l := range r.open {
		_ = l.Close()
	}
	r.wg.Wait()
}

// reconcile opens and closes ports. A port that was in use is tried again each time.
func (r *relay) reconcile(ctx context.Context) {
	listed, err := r.cluster.Ports(ctx)
	if err != nil {
		return
	}
	wanted := slices.Compact(slices.SortedFunc(slices.Values(listed), func(a, b Port) int {
		return cmp.Or(cmp.Compare(a.Number, b.Number), cmp.Compare(a.Protocol, b.Protocol))
	}))
	maps.DeleteFunc(r.open, func(p Port, l io.Closer) bool {
		if slices.Contains(wanted, p) {
			return false
		}
		_ = l.Close()
		return true
	})
	var ports []lab.HostPort
	for _, p := range wanted {
		state := lab.HostPort{Protocol: p.Protocol, Port: p.Number}
		if r.open[p] == nil {
			if err := r.listen(ctx, p); errors.Is(err, syscall.EADDRINUSE) {
				state.Error = "another program uses it on this host: stop that program, or forward another port"
			} else if err != nil {
				state.Error = err.Error()
			}
		}
		ports = append(ports, state)
	}
	if !slices.Equal(ports, r.reported) {
		r.cluster.Report(ports)
		r.reported = ports
	}
}

func (r *relay) listen(ctx context.Context, p Port) error {
	loopback := net.IPv4(127, 0, 0, 1)
	switch p.Protocol {
	case "tcp":
		l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: loopback, Port: p.Number})
		if err != nil {
			return err
		}
		r.open[p] = l
		r.wg.Go(func() {
			lab.Relay(ctx, &r.wg, l, func(ctx context.Context) (net.Conn, error) { return r.dial(ctx, p) })
		})
	case "udp":
		l, err := net.ListenUDP("udp4", &net.UDPAddr{IP: loopback, Port: p.Number})
		if err != nil {
			return err
		}
		r.open[p] = l
		r.wg.Go(func() { r.relayDatagrams(ctx, l, p) })
	default:
		return fmt.Errorf("the lab cannot relay the protocol %q", p.Protocol)
	}
	return nil
}

// dialTimeout allows for one retransmission before the next node is tried.
const dialTimeout = 2 * time.Second

// dial connects to the first node that accepts. A node that is up may be partitioned, or still starting.
func (r *relay) dial(ctx context.Context, p Port) (net.Conn, error) {
	err := errors.New("no node is up")
	for _, node := range r.cluster.Nodes(ctx) {
		timeoutCtx, cancel := context.WithTimeout(ctx, dialTimeout)
		var c net.Conn
		c, err = r.cluster.Dial(timeoutCtx, p.Protocol+"4", net.JoinHostPort(node, strconv.Itoa(p.Number)))
		cancel()
		if err == nil {
			return c, nil
		}
	}
	return nil, err
}
