package repo

import (
	"context"
	"net"
	"time"
)

// dial returns a TCP connection that fails when nothing has been sent or received for the timeout. A slow transfer may
// take any time.
func dial(ctx context.Context, address string, timeout time.Duration) (net.Conn, error) {
	dialer := net.Dialer{Timeout: timeout}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return timedConn{conn, timeout}, nil
}

type timedConn struct {
	net.Conn
	timeout time.Duration
}

func (c timedConn) Read(p []byte) (int, error) {
	if err := c.SetDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c timedConn) Write(p []byte) (written int, err error) {
	const step = 64 << 10
	for err == nil && written < len(p) {
		if err = c.SetDeadline(time.Now().Add(c.timeout)); err == nil {
			var n int
			n, err = c.Conn.Write(p[written:min(len(p), written+step)])
			written += n
		}
	}
	return written, err
}
