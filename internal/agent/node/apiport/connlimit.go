package apiport

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
)

// MaxIdle is the number of connections without an active request that one listening address keeps. Each costs about 30
// KiB, and a browser opens six.
const MaxIdle = 512

// connLimiter keeps idle connections from crowding out others, by closing the one that has been idle longest.
type connLimiter struct {
	mu    sync.Mutex
	idle  map[net.Conn]*list.Element // guarded by mu
	order *list.List                 // of net.Conn, oldest first; guarded by mu
}

// LimitIdle returns the ConnState of an http.Server that keeps at most [MaxIdle] connections without a request.
func LimitIdle() func(net.Conn, http.ConnState) {
	return (&connLimiter{idle: map[net.Conn]*list.Element{}, order: list.New()}).watch
}

// watch is the ConnState of an http.Server. A connection is new until the header of its first request has been read.
func (d *connLimiter) watch(c net.Conn, state http.ConnState) {
	if _, local := c.(*net.UnixConn); local {
		return // only root can open this socket
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if e := d.idle[c]; e != nil {
		d.order.Remove(e)
		delete(d.idle, c)
	}
	if state != http.StateNew && (state != http.StateIdle || isMember(c)) {
		return
	}
	d.idle[c] = d.order.PushBack(c)
	if oldest := d.order.Front(); d.order.Len() > MaxIdle {
		d.order.Remove(oldest)
		delete(d.idle, oldest.Value.(net.Conn))
		conn := oldest.Value.(net.Conn)
		if secure, ok := conn.(*tls.Conn); ok {
			conn = secure.NetConn() // skip close_notify, which could block
		}
		_ = conn.Close()
	}
}

// isMember reports whether the peer presented a member's certificate. The TLS handshake must be complete.
func isMember(c net.Conn) bool {
	secure, ok := c.(*tls.Conn)
	return ok && len(secure.ConnectionState().VerifiedChains) > 0
}
