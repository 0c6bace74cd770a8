package heartbeat

import (
	"net/netip"
	"time"

	core "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/host/sys"
)

// Counters returns the current counters.
func (b *Service) Counters() Counters {
	b.mu.Lock()
	defer b.mu.Unlock()
	c := b.counters
	c.Counters = b.detector.Counters()
	return c
}

// NetworkStatus is the state of this node's socket on one network.
type NetworkStatus struct {
	Network core.Network
	Addr    netip.Addr // not valid if the network is not used
	// Listening is set if the socket is open. Err says why it is not, or why nothing can be sent.
	Listening bool
	Err       string
	// Unsent has the error for each member to which the latest heartbeat could not be sent. It must not be changed.
	Unsent map[string]string
}

// Networks returns the state of both networks.
func (b *Service) Networks() [2]NetworkStatus {
	return [2]NetworkStatus{b.links[core.Management].status(), b.links[core.Cluster].status()}
}

func (l *link) status() NetworkStatus {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := NetworkStatus{Network: l.network, Addr: l.addr, Unsent: l.unsent}
	s.Listening = l.conn != nil && !isClosed(l.readerDone)
	if l.err != nil {
		s.Err = l.err.Error()
	}
	return s
}

const (
	// rejectionGap is the pause that ends a series of rejections.
	rejectionGap = 5 * time.Second
	// rejectionLimit is how long a series must last to be reported. Short ones are normal when a node joins or the key
	// changes, because the members do not learn of that at the same instant.
	rejectionLimit = 10 * time.Second
)

// Rejections is a series of datagrams that were malformed, wrongly signed, or not meant for this node.
type Rejections struct {
	Count uint64
	// From and Reason describe the latest one.
	From   netip.Addr
	Reason string

	first, last time.Duration
}

func (r *Rejections) add(now time.Duration, from netip.Addr, reason string) {
	if r.Count == 0 || now-r.last > rejectionGap {
		*r = Rejections{first: now}
	}
	r.Count, r.From, r.Reason, r.last = r.Count+1, from, reason, now
}

func (r *Rejections) persist(now time.Duration) bool {
	return r.last-r.first >= rejectionLimit && now-r.last <= rejectionGap
}

// Rejections returns the latest series, and whether it has lasted for rejectionLimit and still continues.
func (b *Service) Rejections() (r Rejections, persist bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.rejections, b.rejections.persist(sys.BootTime())
}
