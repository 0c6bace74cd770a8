package etcd

import (
	"context"
	"net"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/host/network"
)

// stream is a connection whose reads time out when it is idle.
type stream struct {
	net.Conn
	idleTimeout time.Duration
}

// Read implements net.Conn.
func (s *stream) Read(p []byte) (int, error) {
	if err := s.SetReadDeadline(time.Now().Add(s.idleTimeout)); err != nil {
		return 0, err
	}
	return s.Conn.Read(p)
}

// dialStreams sets up the transport of the streams over which a member receives Raft messages. A multipath TCP stream
// that has lost its path through the second network is closed: etcd then dials again, and meanwhile sends its messages
// as separate requests.
func dialStreams(tr *http.Transport, timeout, idleTimeout time.Duration, twoNetworks bool) {
	dial := (&net.Dialer{Timeout: timeout}).DialContext
	if twoNetworks {
		dial = network.Redialer{
			Dial: dial, TLS: tr.TLSClientConfig.Clone(), Replace: func(c net.Conn) { _ = c.Close() },
		}.DialContext
	}
	tr.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &stream{Conn: conn, idleTimeout: idleTimeout}, nil
	}
}

// dialRequests sets up a transport of separate requests, so that it keeps no idle connection that has lost its second
// multipath TCP path.
func dialRequests(tr *http.Transport, timeout time.Duration) {
	tr.DialContext = network.Redialer{
		Dial: (&net.Dialer{Timeout: timeout}).DialContext, TLS: tr.TLSClientConfig.Clone(),
		Replace: func(net.Conn) { tr.CloseIdleConnections() },
	}.DialContext
}
