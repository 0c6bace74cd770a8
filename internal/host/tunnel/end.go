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
)

// Patience is how long an end waits for a network that carries before it gives the stream up.
const Patience = time.Minute

const (
	// greeting bounds the making of one connection.
	greeting = 2 * time.Second
	// retry is the pause between two attempts.
	retry = 100 * time.Millisecond
)

// ErrLost means that a part of the stream did not arrive, and never will.
var ErrLost = errors.New("lost the connection to the other node")

// Connect carries what local reads and writes to the end that listens at the addresses ("host:port"), the best one first, and returns when both
// processes have everything. It closes local. The error is ErrLost when nothing came through for Patience, or every address said that nobody listens there any more.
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
		if err != nil && int(refused.Load()) == len(addresses) { // one alone may be a firewall's word
			err = fmt.Errorf("%w: %w", errGone, err)
		}
		return c, err
	})
}

// errGone: the other end's process is not there any more, because it listens as long as it lives.
var errGone = errors.New("the peer is no longer listening")

// dialer makes a connection; first is the number of the address that it begins with.
type dialer func(ctx context.Context, first int) (net.Conn, error)

func connect(ctx context.Context, local io.ReadWriteCloser, key []byte, dial dialer) error {
	s := begin(local)
	defer s.end()
	config, err := secure(key)
	if err != nil {
		return err
	}
	h := hope{session: s}
	for first := 0; ; {
		began := time.Now()
		conn, err := handshake(ctx, func(ctx context.Context) (net.Conn, error) { return dial(ctx, first) }, func(c net.Conn) *tls.Conn { return tls.Client(c, config) })
		if err == nil {
			if err = s.carry(conn); !h.moved(time.Since(began)) {
				first++ // it connects, and carries nothing: another network may
			}
		}
		if err == nil {
			return nil
		}
		select {
		case <-time.After(retry):
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if errors.Is(err, errGone) || h.passed(time.Since(began)) {
			return fmt.Errorf("%w: %w", ErrLost, err)
		}
	}
}

// hope is how long nothing has come through. A connection that can be made is no sign of a network that carries.
type hope struct {
	*session
	frames uint64
	lost   time.Duration
}

// steady is how long a connection has to last to be one, if there is nothing to say.
const steady = 5 * time.Second

// moved says whether the connection that there is, or was, for that time has carried anything.
func (h *hope) moved(lasted time.Duration) bool {
	now := h.progress()
	moved := now != h.frames || lasted >= steady
	if h.frames = now; moved {
		h.lost = 0
	}
	return moved
}

// passed adds time without a connection, and says when it is enough. While this process was frozen it could not try, so that does not count.
func (h *hope) passed(d time.Duration) bool {
	h.lost += min(d, greeting+retry)
	return h.lost >= Patience
}

// handshake makes a connection to somebody who has the key.
func handshake(ctx context.Context, open func(context.Context) (net.Conn, error), side func(net.Conn) *tls.Conn) (*tls.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, greeting)
	defer cancel()
	raw, err := open(ctx)
	if err != nil {
		return nil, err
	}
	conn := side(impatient{raw})
	if err := conn.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, err
	}
	return conn, nil
}

// Accept is the end that [Connect] connects to; it closes the listeners as well. The newest connection is the one that counts: the other end makes none while it has one.
func Accept(ctx context.Context, local io.ReadWriteCloser, key []byte, listeners []net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := begin(local)
	defer s.end()
	config, err := secure(key)
	if err != nil {
		return err
	}
	conns := make(chan *tls.Conn)
	for _, l := range listeners {
		defer l.Close()
		go welcome(ctx, l, config, conns)
	}
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	h := hope{session: s}
	var current *tls.Conn
	var began time.Time
	var over chan error // of current
	for {
		select {
		case conn := <-conns:
			if current != nil {
				_ = current.NetConn().Close()
				if <-over == nil {
					return nil
				}
			}
			current, began, over = conn, time.Now(), make(chan error, 1)
			go func() { over <- s.carry(conn) }()
		case err := <-over:
			if err == nil {
				return nil
			}
			current, over = nil, nil
		case <-tick.C: // a frozen process hears of one of many
			if current != nil && h.moved(time.Since(began)) {
				continue
			}
			if h.passed(time.Second) {
				return ErrLost
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// welcome passes on who has the key.
func welcome(ctx context.Context, l net.Listener, config *tls.Config, conns chan<- *tls.Conn) {
	for {
		raw, err := l.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil { // out of descriptors, for a moment
			time.Sleep(retry)
			continue
		}
		go func() {
			conn, err := handshake(ctx, func(context.Context) (net.Conn, error) { return raw, nil }, func(c net.Conn) *tls.Conn { return tls.Server(c, config) })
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
