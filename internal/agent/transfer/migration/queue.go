package migration

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/model"
)

// QueueDeps are the dependencies of [Queue].
type QueueDeps struct {
	Processes *guest.Table
}

// Queue orders the live migrations away from this node and keeps them within a budget. It applies to drains and HA; a
// user's migration of a single guest does not wait.
type Queue struct {
	QueueDeps

	mu     sync.Mutex
	budget drain.Budget
	// waiting and active are guarded by mu. A guest's turn channel is closed when it becomes active.
	waiting, active map[model.VMID]*queuedGuest
}

// NewQueue returns a new [Queue]. It starts nothing.
func NewQueue(d QueueDeps) *Queue {
	return &Queue{
		QueueDeps: d, budget: drain.DefaultBudget(), waiting: map[model.VMID]*queuedGuest{},
		active: map[model.VMID]*queuedGuest{},
	}
}

// queuedGuest is a guest in the queue.
type queuedGuest struct {
	drain.Guest
	turn    chan struct{}
	callers int // callers of Enter that have not left; guarded by Queue.mu
}

// SetBudget sets the budget for the migrations that have not begun.
func (l *Queue) SetBudget(b drain.Budget) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.budget = b
	l.admitLocked()
}

// shareMiB returns the bandwidth of one migration in MiB/s, or 0 for no limit.
func (l *Queue) shareMiB() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.budget.ShareMiB()
}

// recheckInterval is how often Enter checks whether a waiting guest still has to migrate.
const recheckInterval = time.Second

// Enter blocks until it is the guest's turn. The caller must call leave when the migration has ended. recheck is called
// periodically meanwhile, and its error ends the wait.
func (l *Queue) Enter(
	ctx context.Context, id model.VMID, recheck func(context.Context) error,
) (leave func(), err error) {
	p := l.Processes.Get(id)
	if p == nil {
		return func() {}, nil // the migration will notice that it is not running
	}
	t := l.join(drain.Guest{VMID: id, MemoryMiB: p.Info().MemoryMiB})
	leave = func() { l.leave(t) }
	select {
	case <-t.turn:
		return leave, nil
	default:
	}
	if vm := qemuvm.Of(p); vm != nil {
		defer l.measure(ctx, vm, t)()
	}
	for {
		select {
		case <-t.turn:
			return leave, nil
		case <-time.After(recheckInterval):
			err = recheck(ctx)
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			leave()
			return nil, err
		}
	}
}

// measure measures the dirty rate of a waiting guest until stop is called. Without a result, the guest counts as idle.
func (l *Queue) measure(ctx context.Context, p *qemuvm.VM, t *queuedGuest) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		if rate, err := p.DirtyRate(ctx); err == nil {
			l.mu.Lock()
			defer l.mu.Unlock()
			t.DirtyMiB = rate
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// join adds a guest to the queue. If a drain and HA both add it, they share one entry and one turn.
func (l *Queue) join(g drain.Guest) *queuedGuest {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := cmp.Or(l.waiting[g.VMID], l.active[g.VMID])
	if t == nil {
		t = &queuedGuest{Guest: g, turn: make(chan struct{})}
		l.waiting[g.VMID] = t
	}
	t.callers++
	l.admitLocked()
	return t
}

func (l *Queue) leave(t *queuedGuest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.callers--; t.callers > 0 {
		return
	}
	delete(l.waiting, t.VMID)
	delete(l.active, t.VMID)
	l.admitLocked()
}

// admitLocked activates as many waiting guests as the budget allows.
func (l *Queue) admitLocked() {
	for {
		id, ok := l.budget.Next(guestsOf(l.waiting), guestsOf(l.active))
		if !ok {
			return
		}
		t := l.waiting[id]
		delete(l.waiting, id)
		l.active[id] = t
		close(t.turn)
	}
}

func guestsOf(m map[model.VMID]*queuedGuest) []drain.Guest {
	var out []drain.Guest
	for _, id := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[id].Guest)
	}
	return out
}

// Has reports whether a guest is waiting or migrating.
func (l *Queue) Has(id model.VMID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting[id] != nil || l.active[id] != nil
}
