package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// APIPort is the port of a node's HTTPS API.
const APIPort = 8006

// FloatingAddress is the address in the management network that is reserved for the cluster address, the API address
// that moves between the nodes.
const FloatingAddress = "10.10.1.250"

const (
	// forwardDialTimeout is longer than the 3 s after which ARP gives up on a node that is off.
	forwardDialTimeout = 5 * time.Second
	// acceptBackoff keeps a listener that has run out of file descriptors from spinning.
	acceptBackoff = 100 * time.Millisecond
)

// Listeners are sockets on the host's loopback, one for each node, for [Lab.Forward].
type Listeners []*net.TCPListener

// ListenLoopback listens on count consecutive ports of 127.0.0.1, or on none of them. The caller closes the result.
// model.ErrConflict: a port is in use.
func ListenLoopback(firstPort, count int) (Listeners, error) {
	if last := 65536 - count; firstPort < 1 || firstPort > last {
		return nil, model.Invalidf("port", "%d is out of range: use 1 to %d", firstPort, last)
	}
	var all Listeners
	for port := firstPort; port < firstPort+count; port++ {
		l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
		if errors.Is(err, syscall.EADDRINUSE) {
			err = model.Errorf(model.ErrConflict, "port %d on 127.0.0.1 is in use", port)
		}
		if err != nil {
			all.Close()
			return nil, err
		}
		all = append(all, l)
	}
	return all, nil
}

// Close closes this process's copies of the sockets. Those that were passed to a lab stay open there.
func (ls Listeners) Close() {
	for _, l := range ls {
		_ = l.Close()
	}
}

// Forward makes the lab relay connections from the i-th listener to the API port of the i-th node, across power
// cycles and until the lab is removed. One more listener leads to [FloatingAddress]. It replaces earlier
// listeners; nil only closes those.
func (r *Lab) Forward(ctx context.Context, listeners Listeners) error {
	var files []*os.File
	defer func() { sys.CloseAll(files) }()
	for _, l := range listeners {
		f, err := l.File()
		if err != nil {
			return fmt.Errorf("forward %s: %w", l.Addr(), err)
		}
		files = append(files, f)
	}
	_, err := r.call(ctx, request{Op: "forward", files: files})
	return err
}

// forwarder runs in the supervisor, the lab's main process. A socket stays in the network namespace in which it was
// created, so the forwarder accepts on the host and dials in the lab. It relays bytes: TLS and websockets are end to
// end.
type forwarder struct {
	mu        sync.Mutex
	listeners []net.Listener // by node index; guarded by mu
}

// replace closes the current listeners and serves the given ones until ctx is done. Open connections continue.
func (f *forwarder) replace(ctx context.Context, wg *sync.WaitGroup, files []*os.File, nodes int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, l := range f.listeners {
		_ = l.Close()
	}
	f.listeners = nil
	for i, file := range files {
		l, err := net.FileListener(file)
		if err != nil {
			return fmt.Errorf("forward to %s: %w", NodeName(i+1), err)
		}
		f.listeners = append(f.listeners, l)
		host := MgmtAddress(i + 1)
		if i == nodes {
			host = FloatingAddress
		}
		target := net.JoinHostPort(host, strconv.Itoa(APIPort))
		dialer := net.Dialer{Timeout: forwardDialTimeout}
		dial := func(ctx context.Context) (net.Conn, error) { return dialer.DialContext(ctx, "tcp4", target) }
		wg.Go(func() { Relay(ctx, wg, l, dial) })
	}
	return nil
}

// address is where the host reaches the i-th node, counted from 1; "" if it is not forwarded.
func (f *forwarder) address(i int) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	if i > len(f.listeners) {
		return ""
	}
	return f.listeners[i-1].Addr().String()
}

// Relay connects each client of l to a new connection from dial, until l is closed or ctx is done. The connections
// are served in wg, and end with ctx.
func Relay(ctx context.Context, wg *sync.WaitGroup, l net.Listener, dial func(context.Context) (net.Conn, error)) {
	defer context.AfterFunc(ctx, func() { _ = l.Close() })()
	for {
		c, err := l.Accept()
		switch {
		case errors.Is(err, net.ErrClosed):
			return
		case err != nil:
			time.Sleep(acceptBackoff)
		default:
			wg.Go(func() { relay(ctx, c, dial) })
		}
	}
}

// relay copies in both directions until both have ended. TCP keep-alive ends a connection to a node that lost power.
func relay(ctx context.Context, client net.Conn, dial func(context.Context) (net.Conn, error)) {
	defer client.Close()
	node, err := dial(ctx)
	if err != nil {
		return // the client sees its connection closed
	}
	abort := func() { _, _ = client.Close(), node.Close() }
	defer abort()
	defer context.AfterFunc(ctx, abort)()
	pipe := func(dst, src net.Conn) {
		if _, err := io.Copy(dst, src); err != nil {
			abort()
		} else if tcp, ok := dst.(*net.TCPConn); ok {
			_ = tcp.CloseWrite()
		}
	}
	var wg sync.WaitGroup
	wg.Go(func() { pipe(node, client) })
	pipe(client, node)
	wg.Wait()
}
