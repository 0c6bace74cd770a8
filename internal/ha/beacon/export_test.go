package beacon

import (
	"net/netip"

	core "sauh.dev/sauh/internal/core/beacon"
)

// Counters returns what was counted so far.
func (b *Beacon) Counters() Counters {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.counters
	c.Counters = b.detector.Counters()
	return c
}

// Networks says how both networks are.
func (b *Beacon) Networks() [2]NetworkStatus {
	return [2]NetworkStatus{b.links[core.Management].status(), b.links[core.Cluster].status()}
}

// NetworkStatus is how this node listens on a network.
type NetworkStatus struct {
	Network core.Network
	Addr    netip.Addr // not valid: the network is not used
	// Listening: there is a socket. Err says why not, or why nothing can be sent.
	Listening bool
	Err       string
}

func (l *link) status() NetworkStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := NetworkStatus{Network: l.network, Addr: l.addr, Listening: l.conn != nil && !isClosed(l.ended)}
	if l.err != nil {
		s.Err = l.err.Error()
	}
	return s
}
