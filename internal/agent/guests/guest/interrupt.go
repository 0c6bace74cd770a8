package guest

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// LockBackup is held while a guest is backed up.
const LockBackup = pveconf.LockBackup

// interruptTimeout is how long an interrupted operation may take to release its guest. It covers a few QMP commands
// and one write to the store.
const interruptTimeout = 30 * time.Second

// InterruptedError is the context cause of an operation that was interrupted by another.
type InterruptedError struct {
	// By is the operation that needed the guest, such as "HA: stop".
	By string
}

func (e *InterruptedError) Error() string {
	return "interrupted because another operation needs the guest (" + e.By + ")"
}

// interruptible is a lock holder that can be interrupted.
type interruptible struct {
	cancel context.CancelCauseFunc
	// restarting is set while the holder itself stops or starts the guest.
	restarting bool
	// borrowers are the operations that share the lock through TryLockOrBorrow. The holder waits for them before it
	// unlocks or restarts the guest.
	borrowers sync.WaitGroup
	// unlocking refuses new borrowers.
	unlocking bool
}

// TryLockInterruptible is TryLock for a long operation that must never delay HA, a drain or a node shutdown. Those
// cancel the returned context with an *InterruptedError, and the holder must then clean up and unlock without delay.
func (l *Locks) TryLockInterruptible(ctx context.Context, id model.VMID, what string) (context.Context, func(), error) {
	unlock, err := l.TryLock(id, what)
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	holder := &interruptible{cancel: cancel}
	l.mu.Lock()
	l.interruptible[id] = holder
	l.mu.Unlock()
	l.Released() // wakes HA, which may have seen the guest as busy before the holder became interruptible
	return ctx, func() {
		l.mu.Lock()
		holder.unlocking = true
		l.mu.Unlock()
		holder.borrowers.Wait()
		unlock()
		cancel(nil)
	}, nil
}

// TryLockOrBorrow is like TryLock, for a short operation that does not disturb a backup. If an interruptible holder has
// the lock, the operation shares it, and the holder does not unlock or restart the guest until the operation has ended.
func (l *Locks) TryLockOrBorrow(id model.VMID, what string) (unlock func(), err error) {
	l.mu.Lock()
	if holder := l.interruptible[id]; holder != nil && !holder.restarting && !holder.unlocking {
		defer l.mu.Unlock()
		holder.borrowers.Add(1)
		return holder.borrowers.Done, nil
	}
	l.mu.Unlock()
	return l.TryLock(id, what)
}

// Restarting declares that the holder of an interruptible lock stops and starts the guest itself, so that HA does not
// treat the exit as a crash. HA leaves the guest alone until done is called.
func (l *Locks) Restarting(id model.VMID) (done func()) {
	set := func(restarting bool) {
		l.mu.Lock()
		holder := l.interruptible[id]
		if holder != nil {
			holder.restarting = restarting
		}
		l.mu.Unlock()
		if holder != nil && restarting {
			holder.borrowers.Wait()
		}
		l.Released()
	}
	set(true)
	return func() { set(false) }
}

// Cancel interrupts the guest's lock holder if it is interruptible. It does not wait: released is closed when the lock
// is free, and is nil if there is no such holder.
func (l *Locks) Cancel(id model.VMID, by string) (released <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	holder := l.interruptible[id]
	if holder == nil {
		return nil
	}
	holder.cancel(&InterruptedError{By: by})
	return l.done[id]
}

// Interrupt is like Cancel, but waits for the release. It returns a *NotReadyError if that takes too long.
func (l *Locks) Interrupt(ctx context.Context, id model.VMID, by string) error {
	released := l.Cancel(id, by)
	if released == nil {
		return nil
	}
	select {
	case <-released:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(interruptTimeout):
		return &NotReadyError{
			model.Errorf(model.ErrBusy, "the interrupted backup of guest %s has not ended yet; retry", id),
		}
	}
}

// Blockers is like Holders, but omits the operations that HA can interrupt. A guest that is not listed is expected to
// run and respond as usual.
func (l *Locks) Blockers() map[model.VMID]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make(map[model.VMID]string, len(l.held))
	for id, what := range l.held {
		if l.blocksLocked(id) {
			all[id] = what
		}
	}
	return all
}

// Blocks reports whether Blockers lists the guest.
func (l *Locks) Blocks(id model.VMID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.blocksLocked(id)
}

func (l *Locks) blocksLocked(id model.VMID) bool {
	holder := l.interruptible[id]
	return l.held[id] != "" && (holder == nil || holder.restarting)
}
