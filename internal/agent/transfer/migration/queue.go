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

// Queue let guests leave this node while they run in an order and within a budget, whoever sends them. Only a person who names one guest does not wait.
type Queue struct {
	QueueDeps

	mu     sync.Mutex
	budget drain.Budget
	// waiting and moving are those that leave; guarded by mu. A guest's turn is closed when it moves over.
	waiting, moving map[model.VMID]*traveller
}

// NewQueue returns a new [Queue]. It starts nothing.
func NewQueue(d QueueDeps) *Queue {
	return &Queue{
		QueueDeps: d, budget: drain.DefaultBudget(), waiting: map[model.VMID]*traveller{}, moving: map[model.VMID]*traveller{},
	}
}

// traveller is a guest that leaves, whoever sends it.
type traveller struct {
	drain.Guest
	turn    chan struct{}
	senders int // who have entered and not left; guarded by lanes.mu
}

// SetBudget sets the budget for all that have not begun.
func (l *Queue) SetBudget(b drain.Budget) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.budget = b
	l.admitLocked()
}

// shareMiB is what one move may send a second, 0 for no bound.
func (l *Queue) shareMiB() int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.budget.ShareMiB()
}

// stillPace is how often a guest that waits is asked whether it is still to go.
const stillPace = time.Second

// Enter returns when it is the guest's turn. Then leave must be called when its move is over. still ends the waiting by its error.
func (l *Queue) Enter(ctx context.Context, id model.VMID, still func(context.Context) error) (leave func(), err error) {
	p := l.Processes.Get(id)
	if p == nil {
		return func() {}, nil // whoever moves it will find that out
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
		case <-time.After(stillPace):
			err = still(ctx)
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			leave()
			return nil, err
		}
	}
}

// measure finds out how much a guest that waits writes, until stop is called. Without that it counts as one that rests.
func (l *Queue) measure(ctx context.Context, p *qemuvm.VM, t *traveller) (stop func()) {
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

// join puts a guest into the queue. One that a drain and HA send at the same time is there once, and has its turn for both.
func (l *Queue) join(g drain.Guest) *traveller {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := cmp.Or(l.waiting[g.VMID], l.moving[g.VMID])
	if t == nil {
		t = &traveller{Guest: g, turn: make(chan struct{})}
		l.waiting[g.VMID] = t
	}
	t.senders++
	l.admitLocked()
	return t
}

func (l *Queue) leave(t *traveller) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if t.senders--; t.senders > 0 {
		return
	}
	delete(l.waiting, t.VMID)
	delete(l.moving, t.VMID)
	l.admitLocked()
}

// admitLocked lets go who may.
func (l *Queue) admitLocked() {
	for {
		id, ok := l.budget.Next(guestsOf(l.waiting), guestsOf(l.moving))
		if !ok {
			return
		}
		t := l.waiting[id]
		delete(l.waiting, id)
		l.moving[id] = t
		close(t.turn)
	}
}

func guestsOf(m map[model.VMID]*traveller) []drain.Guest {
	var out []drain.Guest
	for _, id := range slices.Sorted(maps.Keys(m)) {
		out = append(out, m[id].Guest)
	}
	return out
}

// Has says whether a guest waits for its turn or is on its way.
func (l *Queue) Has(id model.VMID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.waiting[id] != nil || l.moving[id] != nil
}
