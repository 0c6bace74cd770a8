package apiport

import (
	"container/list"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
)

// MostWaiting is how many connections one address of the node keeps that are in the middle of no request. Each costs some 30 KiB; a browser has six.
const MostWaiting = 512

// connLimiter keeps those who connect and send nothing from taking the place of others: the one that has waited longest has to go.
type connLimiter struct {
	mu      sync.Mutex
	waiting map[net.Conn]*list.Element // guarded by mu
	order   *list.List                 // of net.Conn, the oldest first; guarded by mu
}

// LimitIdle returns the ConnState of an http.Server that keeps at most [MostWaiting] connections without a request.
func LimitIdle() func(net.Conn, http.ConnState) {
	return (&connLimiter{waiting: map[net.Conn]*list.Element{}, order: list.New()}).watch
}

// watch is the ConnState of an http.Server. A connection is new until the whole head of its first request was read.
func (d *connLimiter) watch(c net.Conn, state http.ConnState) {
	if _, local := c.(*net.UnixConn); local {
		return // the socket that root alone can open
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if e := d.waiting[c]; e != nil {
		d.order.Remove(e)
		delete(d.waiting, c)
	}
	if state != http.StateNew && (state != http.StateIdle || isMember(c)) {
		return
	}
	d.waiting[c] = d.order.PushBack(c)
	if oldest := d.order.Front(); d.order.Len() > MostWaiting {
		d.order.Remove(oldest)
		delete(d.waiting, oldest.Value.(net.Conn))
		conn := oldest.Value.(net.Conn)
		if secure, ok := conn.(*tls.Conn); ok {
			conn = secure.NetConn() // without a goodbye, for which this would wait
		}
		_ = conn.Close()
	}
}

// isMember is asked of connections that have carried a request, so their handshake is over.
func isMember(c net.Conn) bool {
	secure, ok := c.(*tls.Conn)
	return ok && len(secure.ConnectionState().VerifiedChains) > 0
}
