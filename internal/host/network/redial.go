package network

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"sauh.dev/sauh/internal/host/wait"
)

// Only the listening side of a multipath TCP connection can offer a second path, and it does so once. A connection
// therefore stays on one network if it was dialed during an outage of the other, or if this node's own link or address
// was gone for a moment. It then stalls when the remaining network fails.

const (
	// pathCheckInterval is how often a connection's paths are counted.
	pathCheckInterval = 3 * time.Second
	// maxPathCheckInterval is that interval for a connection that stays on one path, as it always does with some peers.
	maxPathCheckInterval = 10 * pathCheckInterval
	// pathWait is how long a new connection may take to get its second path.
	pathWait = time.Second
	// trialTimeout bounds a trial connection, including pathWait.
	trialTimeout = 4 * time.Second
)

// Redialer dials connections and reports those that should be replaced because they have only one path.
type Redialer struct {
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// TLS secures trial connections, because peers log every failed handshake. Without a ServerName, the address is
	// used.
	TLS *tls.Config
	// Replace is called for a connection that has one path, or has fallen back to plain TCP, when a new one would get
	// two. It is called again from time to time until the connection is closed.
	Replace func(net.Conn)

	paths func(net.Conn) int // Paths, except in tests
}

// watchedConn is a connection whose paths are counted until it is closed.
type watchedConn struct {
	net.Conn
	stop context.CancelFunc
}

// Close implements net.Conn.
func (c *watchedConn) Close() error {
	c.stop()
	return c.Conn.Close()
}

// DialContext is for http.Transport.
func (d Redialer) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := d.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if d.paths == nil {
		d.paths = Paths
	}
	open, stop := context.WithCancel(context.WithoutCancel(ctx))
	watched := &watchedConn{conn, stop}
	go d.watch(open, watched, addr)
	return watched, nil
}

func (d Redialer) watch(ctx context.Context, conn *watchedConn, addr string) {
	for delay := pathCheckInterval; wait.Sleep(ctx, delay); {
		if d.paths(conn.Conn) > 1 {
			delay = pathCheckInterval
			continue
		}
		if d.getsTwoPaths(ctx, addr) && d.paths(conn.Conn) < 2 {
			d.Replace(conn)
		}
		delay = min(2*delay, maxPathCheckInterval)
	}
}

func (d Redialer) getsTwoPaths(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, trialTimeout)
	defer cancel()
	conn, err := d.Dial(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	config := d.TLS.Clone()
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(addr)
	}
	secured := tls.Client(conn, config)
	defer secured.Close() //nolint:errcheck // nothing was sent
	if secured.HandshakeContext(ctx) != nil {
		return false
	}
	return wait.Sleep(ctx, pathWait) && d.paths(conn) > 1
}
