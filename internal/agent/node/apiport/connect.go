// Package apiport handles the connections of the API port before they carry a request: it separates SPICE tunnels from
// TLS, and limits the connections that send nothing.
package apiport

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// SplitConnect divides the connections of the API port into those that speak TLS and those that begin with an
// unencrypted HTTP CONNECT. SPICE viewers send the latter: they verify an HTTPS proxy only against the system's CAs,
// and start their own TLS inside the tunnel. Serve both listeners.
//
// The first read of a connection decides, so Accept never waits for a client, and the server's limits apply meanwhile.
func SplitConnect(ln net.Listener) (secure, plain net.Listener) {
	p := &plainListener{addr: ln.Addr(), conns: make(chan net.Conn), closed: make(chan struct{})}
	return sniffingListener{ln, p}, p
}

// OnlyConnectWithoutTLS wraps next so that CONNECT is the only unencrypted request that reaches it.
func OnlyConnectWithoutTLS(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS != nil || r.Method == http.MethodConnect {
			next.ServeHTTP(w, r)
			return
		}
		_ = http.NewResponseController(w).SetReadDeadline(time.Now()) // do not wait for a body
		w.Header().Set("Connection", "close")
		http.Error(w, "this port requires HTTPS", http.StatusBadRequest)
	})
}

type sniffingListener struct {
	net.Listener
	plain *plainListener
}

func (l sniffingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &sniffingConn{Conn: c, plain: l.plain}, nil
}

// sniffingConn hands its connection to the plain listener if the first byte is that of CONNECT, and then reports EOF.
type sniffingConn struct {
	net.Conn
	plain      *plainListener
	sniffed    bool
	handedOver atomic.Bool
}

func (c *sniffingConn) Read(p []byte) (int, error) {
	if c.handedOver.Load() {
		return 0, io.EOF
	}
	n, err := c.Conn.Read(p)
	if c.sniffed || n == 0 {
		return n, err
	}
	c.sniffed = true
	if p[0] != http.MethodConnect[0] { // a TLS handshake begins with 0x16
		return n, err
	}
	select {
	case c.plain.conns <- &replayConn{c.Conn, io.MultiReader(bytes.NewReader(bytes.Clone(p[:n])), c.Conn)}:
		c.handedOver.Store(true)
	case <-c.plain.closed:
	}
	return 0, io.EOF
}

func (c *sniffingConn) Close() error {
	if c.handedOver.Load() {
		return nil
	}
	return c.Conn.Close()
}

// replayConn is a connection whose first bytes were already read.
type replayConn struct {
	net.Conn
	all io.Reader
}

func (c *replayConn) Read(p []byte) (int, error) { return c.all.Read(p) }

// plainListener accepts the connections that were handed over.
type plainListener struct {
	addr   net.Addr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *plainListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *plainListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *plainListener) Addr() net.Addr { return l.addr }
