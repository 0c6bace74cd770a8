package etcd

import (
	"context"
	"crypto/tls"
	"net"
	"time"

	"sauh.dev/sauh/internal/host/network"
)

// Only the listening side of a multipath TCP connection can offer a second path, and it does so once. A stream
// therefore stays on one network if it was dialed during an outage of the other, or if this node's own link or address
// was gone for a moment. A failure of the remaining network would then stall writes and could cause an election.

const (
	// pathCheck is how often a stream's paths are counted.
	pathCheck = 3 * time.Second
	// maxPathCheck is that interval after several trials that got one path, as they always do with some peers.
	maxPathCheck = 10 * pathCheck
	// pathWait is how long a new connection may take to get its second path.
	pathWait = time.Second
)

// streamDialer dials the streams over which a member receives Raft messages.
type streamDialer struct {
	net.Dialer
	tls     *tls.Config
	silence time.Duration
	// twoNetworks is false if no stream of this member can have two paths.
	twoNetworks bool
}

// stream is a connection that fails after a period of silence.
type stream struct {
	net.Conn
	silence time.Duration
	stop    context.CancelFunc
}

// Read implements net.Conn.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.SetReadDeadline(time.Now().Add(s.silence)); err != nil {
		return 0, err
	}
	return s.Conn.Read(p)
}

// Close implements net.Conn.
func (s *stream) Close() error {
	s.stop()
	return s.Conn.Close()
}

func (d *streamDialer) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := d.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	open, stop := context.WithCancel(context.WithoutCancel(ctx))
	if d.twoNetworks {
		go d.closeForSecondPath(open, conn, addr)
	}
	return &stream{Conn: conn, silence: d.silence, stop: stop}, nil
}

// closeForSecondPath closes a connection that has one path, or has fallen back to plain TCP, as soon as a new one would
// get two. etcd then dials again, and meanwhile sends its messages as separate requests.
func (d *streamDialer) closeForSecondPath(ctx context.Context, conn net.Conn, addr string) {
	for wait := pathCheck; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
		switch {
		case network.Paths(conn) > 1:
			wait = pathCheck
		case !d.getsTwoPaths(ctx, addr):
			wait = min(2*wait, maxPathCheck)
		case network.Paths(conn) < 2:
			_ = conn.Close()
			return
		}
	}
}

// getsTwoPaths opens a trial connection. It uses TLS because the peer logs every failed handshake.
func (d *streamDialer) getsTwoPaths(ctx context.Context, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, d.silence+pathWait)
	defer cancel()
	conn, err := (&tls.Dialer{NetDialer: &d.Dialer, Config: d.tls}).DialContext(ctx, "tcp", addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	select {
	case <-ctx.Done():
		return false
	case <-time.After(pathWait):
		secured, ok := conn.(*tls.Conn)
		return ok && network.Paths(secured.NetConn()) > 1
	}
}
