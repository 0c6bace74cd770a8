package tunnel

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
)

// Timeout is how long one end of the tunnel waits for a working network before it gives up the stream.
const Timeout = time.Minute

const (
	// connectTimeout bounds the dial and handshake of one connection.
	connectTimeout = 2 * time.Second
	// retryDelay is the pause between two attempts.
	retryDelay = 100 * time.Millisecond
)

// ErrLost means that part of the stream was permanently lost.
var ErrLost = errors.New("lost the connection to the other node")

// Connect tunnels local to the end that listens at addresses ("host:port", best first), and returns when both processes
// have received everything. It closes local. It returns ErrLost after Timeout without progress, or if every address
// refuses the connection.
func Connect(ctx context.Context, local io.ReadWriteCloser, key []byte, addresses []string) error {
	return connect(ctx, local, key, func(ctx context.Context, first int) (net.Conn, error) {
		var refused atomic.Int32
		d := network.Dialer{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			var nd net.Dialer
			c, err := nd.DialContext(ctx, network, addr)
			if errors.Is(err, syscall.ECONNREFUSED) {
				refused.Add(1)
			}
			return c, err
		}}
		first %= len(addresses)
		c, err := d.DialAny(ctx, "tcp", slices.Concat(addresses[first:], addresses[:first]))
		if err != nil && int(refused.Load()) == len(addresses) { // a single refusal may come from a firewall
			err = fmt.Errorf("%w: %w", errGone, err)
		}
		return c, err
	})
}

// errGone means that the other end's process has exited, since it listens for as long as it runs.
var errGone = errors.New("the peer is no longer listening")

// dialer opens a connection. first is the index of the address to try first.
type dialer func(ctx context.Context, first int) (net.Conn, error)

func connect(ctx context.Context, local io.ReadWriteCloser, key []byte, dial dialer) error {
	s := newSession(local)
	defer s.close()
	config, err := tlsConfig(key)
	if err != nil {
		return err
	}
	stall := stallTimer{session: s}
	for first := 0; ; {
		began := time.Now()
		conn, err := handshake(ctx, connectTimeout, func(ctx context.Context) (net.Conn, error) {
			return dial(ctx, first)
		}, func(c net.Conn) *tls.Conn { return tls.Client(idleConn{c}, config) })
		if err == nil {
			if err = s.run(conn); !stall.progressed(time.Since(began)) {
				first++ // it connected but carried nothing, so try another network
			}
		}
		if err == nil {
			return nil
		}
		if !wait.Sleep(ctx, retryDelay) {
			return context.Cause(ctx)
		}
		if errors.Is(err, errGone) || stall.expired(time.Since(began)) {
			return fmt.Errorf("%w: %w", ErrLost, err)
		}
	}
}

// stallTimer measures the time without progress. A successful connection alone does not show that a network works.
type stallTimer struct {
	*session
	frames  uint64
	stalled time.Duration
}

// stableAfter is how long an idle connection must last to count as working.
const stableAfter = 5 * time.Second

// progressed reports whether the current or last connection, which has lasted for the given time, was working.
func (stall *stallTimer) progressed(lasted time.Duration) bool {
	now := stall.progress()
	moved := now != stall.frames || lasted >= stableAfter
	if stall.frames = now; moved {
		stall.stalled = 0
	}
	return moved
}

// expired adds time without a connection, and reports whether Timeout is reached. Each step is capped, so that time in
// which this process was frozen does not count.
func (stall *stallTimer) expired(d time.Duration) bool {
	stall.stalled += min(d, connectTimeout+retryDelay)
	return stall.stalled >= Timeout
}

// handshake opens a connection to a peer that has the key.
func handshake(
	ctx context.Context, timeout time.Duration, open func(context.Context) (net.Conn, error),
	side func(net.Conn) *tls.Conn,
) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	raw, err := open(ctx)
	if err != nil {
		return nil, err
	}
	conn := side(raw)
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

// Accept runs the end that [Connect] connects to, and closes local and the listeners. The newest connection wins,
// because the other end dials only after it has lost its previous one.
func Accept(ctx context.Context, local io.ReadWriteCloser, key []byte, listeners []net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := newSession(local)
	defer s.close()
	config, err := tlsConfig(key)
	if err != nil {
		return err
	}
	conns := make(chan *tls.Conn)
	for _, l := range listeners {
		defer l.Close()
		go acceptLoop(ctx, l, conns, connectTimeout, func(c net.Conn) *tls.Conn {
			return tls.Server(idleConn{c}, config)
		})
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	stall := stallTimer{session: s}
	var current *tls.Conn
	var began time.Time
	var result chan error // the result of current
	for {
		select {
		case conn := <-conns:
			if current != nil {
				_ = current.NetConn().Close()
				if <-result == nil {
					return nil
				}
			}
			current, began, result = conn, time.Now(), make(chan error, 1)
			go func() { result <- s.run(conn) }()
		case err := <-result:
			if err == nil {
				return nil
			}
			current, result = nil, nil
		case <-tick.C: // a frozen process gets only one of the missed ticks
			if current != nil && stall.progressed(time.Since(began)) {
				continue
			}
			if stall.expired(time.Second) {
				return ErrLost
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// acceptLoop passes on the connections whose peer has the key.
func acceptLoop(
	ctx context.Context, l net.Listener, conns chan<- *tls.Conn, timeout time.Duration, side func(net.Conn) *tls.Conn,
) {
	for {
		raw, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // temporarily out of descriptors
			time.Sleep(retryDelay)
			continue
		}
		go func() {
			conn, err := handshake(ctx, timeout, func(context.Context) (net.Conn, error) { return raw, nil }, side)
			if err != nil {
				return
			}
			select {
			case conns <- conn:
			case <-ctx.Done():
				_ = conn.Close()
			}
		}()
	}
}
