package fencetest

import (
	"net"
	"slices"
	"sync"
	"testing"
)

// Relay forwards datagrams between clients and a BMC, and lets a test drop, duplicate or modify them.
type Relay struct {
	// Address is the address to which clients send.
	Address string

	conn   *net.UDPConn
	target string

	mu        sync.Mutex
	responses filter                  // guarded by mu
	requests  filter                  // guarded by mu
	clients   map[string]*net.UDPConn // by the client's address; guarded by mu
}

// filter maps a datagram to those that are forwarded in its place. It is called with the relay's mu held.
type filter func([]byte) [][]byte

// StartRelay runs a relay to target on loopback until the test ends. If target is "", it drops everything.
func StartRelay(t *testing.T, target string) *Relay {
	t.Helper()
	conn, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	r := &Relay{Address: conn.LocalAddr().String(), conn: conn, target: target, clients: map[string]*net.UDPConn{}}
	var wg sync.WaitGroup
	t.Cleanup(func() {
		_ = conn.Close()
		r.mu.Lock()
		for _, c := range r.clients {
			_ = c.Close()
		}
		r.mu.Unlock()
		wg.Wait()
	})
	wg.Go(func() { r.forward(&wg) })
	return r
}

// FilterResponses sets the filter for the BMC's datagrams. nil forwards them unchanged.
func (r *Relay) FilterResponses(f func(answer []byte) [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.responses = f
}

// FilterRequests sets the filter for the clients' datagrams. nil forwards them unchanged.
func (r *Relay) FilterRequests(f func(request []byte) [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.requests = f
}

func (r *Relay) forward(wg *sync.WaitGroup) {
	buf := make([]byte, 2048)
	for {
		n, from, err := r.conn.ReadFrom(buf)
		if err != nil {
			return
		}
		if r.target == "" {
			continue
		}
		upstream, err := r.upstream(from, wg)
		if err != nil {
			continue
		}
		for _, b := range r.pass(buf[:n], func() filter { return r.requests }) {
			_, _ = upstream.Write(b)
		}
	}
}

// pass calls one filter at a time, so that a test's filters can share state.
func (r *Relay) pass(b []byte, chosen func() filter) [][]byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	b = slices.Clone(b)
	if f := chosen(); f != nil {
		return f(b)
	}
	return [][]byte{b}
}

// upstream returns the client's own connection to the BMC.
func (r *Relay) upstream(from net.Addr, wg *sync.WaitGroup) (*net.UDPConn, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c, ok := r.clients[from.String()]; ok {
		return c, nil
	}
	to, err := net.ResolveUDPAddr("udp4", r.target)
	if err != nil {
		return nil, err
	}
	c, err := net.DialUDP("udp4", nil, to)
	if err != nil {
		return nil, err
	}
	r.clients[from.String()] = c
	wg.Go(func() { r.back(c, from) })
	return c, nil
}

func (r *Relay) back(c *net.UDPConn, to net.Addr) {
	buf := make([]byte, 2048)
	for {
		n, err := c.Read(buf)
		if err != nil {
			return
		}
		for _, b := range r.pass(buf[:n], func() filter { return r.responses }) {
			_, _ = r.conn.WriteTo(b, to)
		}
	}
}
