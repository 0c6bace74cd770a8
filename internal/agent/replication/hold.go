package replication

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// holdTimeout is how long an interrupted sync may take to end.
const holdTimeout = time.Minute

// Hold interrupts the guest's sync, waits until it has ended, and lets no other start until release is called. The
// caller holds the guest's lock, which alone does not stop a sync that is sending or resuming a stream.
func (v *ActiveSyncs) Hold(ctx context.Context, id model.VMID) (release func(), err error) {
	v.mu.Lock()
	if v.held == nil {
		v.held = map[model.VMID]int{}
	}
	v.held[id]++
	cycle, running := v.cycles[id]
	v.mu.Unlock()
	release = sync.OnceFunc(func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		if v.held[id]--; v.held[id] == 0 {
			delete(v.held, id)
		}
	})
	if !running {
		return release, nil
	}
	cycle.end(errWanted)
	select {
	case <-cycle.done:
		return release, nil
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(holdTimeout):
		err = model.Errorf(model.ErrBusy, "the interrupted sync of guest %s has not ended yet; retry later", id)
	}
	release()
	return nil, err
}

// Lend lets the guest's syncs run without its lock, which the caller holds. After takeBack, the caller ends the last
// of them with Hold before it unlocks.
func (v *ActiveSyncs) Lend(id model.VMID) (takeBack func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lent == nil {
		v.lent = map[model.VMID]bool{}
	}
	v.lent[id] = true
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.lent, id)
	}
}

func (v *ActiveSyncs) isLent(id model.VMID) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.lent[id]
}

// track records a running sync, which end interrupts, until done is called. It fails while the guest is held.
func (v *ActiveSyncs) track(id model.VMID, end context.CancelCauseFunc) (done func(), err error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.held[id] > 0 {
		return nil, errWanted
	}
	if v.cycles == nil {
		v.cycles = map[model.VMID]view{}
	}
	cycle := view{end, make(chan struct{})}
	v.cycles[id] = cycle
	return func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		delete(v.cycles, id)
		close(cycle.done)
	}, nil
}
