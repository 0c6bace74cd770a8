package guard

import (
	"log/slog"
	"maps"
	"sync"
	"time"
)

// muteRetry is the interval at which a failed unmute is repeated: the container has no network until it succeeds.
const muteRetry = time.Second

// muter stops the NICs of frozen containers from sending. The kernel would otherwise keep answering for a container's
// addresses after it has been recovered on another node. It runs outside the loop, because a NIC driver that resets its
// device can block it for seconds.
type muter struct {
	apply func(muted map[string]bool) error
	log   *slog.Logger
	wake  chan struct{}

	mu      sync.Mutex
	pending map[string]bool // by group name
}

func newMuter(cfg Config) *muter {
	return &muter{apply: cfg.mute, log: cfg.Log, wake: make(chan struct{}, 1), pending: map[string]bool{}}
}

// set requests a change and does not wait for it. The last request for a group wins.
func (m *muter) set(name string, muted bool) {
	m.mu.Lock()
	m.pending[name] = muted
	m.mu.Unlock()
	select {
	case m.wake <- struct{}{}:
	default:
	}
}

func (m *muter) run(done <-chan struct{}) {
	var retry <-chan time.Time
	for {
		select {
		case <-done:
			return
		case <-m.wake:
		case <-retry:
		}
		m.mu.Lock()
		batch := maps.Clone(m.pending)
		m.mu.Unlock()
		if len(batch) == 0 {
			continue
		}
		if err := m.apply(batch); err != nil {
			m.log.Warn("cannot mute or unmute frozen containers; retrying", "err", err)
			retry = time.After(muteRetry)
			continue
		}
		m.mu.Lock()
		maps.DeleteFunc(m.pending, func(name string, muted bool) bool {
			applied, ok := batch[name]
			return ok && applied == muted
		})
		m.mu.Unlock()
	}
}
