package guest

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// LocksDeps are the dependencies of [Locks].
type LocksDeps struct {
	// Released is told after each unlock.
	Released func()
	// Before ends what is done beside the guest's operations and would disturb them; nil for nothing.
	Before func(id model.VMID)
	// Prepare follows Before, and may refuse the operation; nil for nothing.
	Prepare func(id model.VMID, what string) error
}

// Locks serialises the operations on each guest of this node.
type Locks struct {
	LocksDeps

	mu     sync.Mutex
	held   map[model.VMID]string        // what holds it; guarded by mu
	clones map[model.VMID]int           // how many hold it as cloning; guarded by mu
	done   map[model.VMID]chan struct{} // closed on release; guarded by mu

	yielding map[model.VMID]*interruptible // guarded by mu
}

// NewLocks returns a new [Locks]. It starts nothing.
func NewLocks(d LocksDeps) *Locks {
	return &Locks{
		LocksDeps: d, held: map[model.VMID]string{}, clones: map[model.VMID]int{}, done: map[model.VMID]chan struct{}{},
		yielding: map[model.VMID]*interruptible{},
	}
}

// What holds a guest for a moment, so that others wait for it: nobody has asked for it, or programs ask for the next thing at once.
const (
	LockReplication = "replication"
	LockDeviceSync  = "recording the running configuration"
	LockUnprotect   = "HA: disable protection"
	LockCleanup     = "migration cleanup"
	LockConfig      = "configuration update"
	LockResize      = "disk resize"
	moment          = 3 * time.Second
)

// The locks of a container whose file systems the node uses. A live mount writes through the running container's
// storage daemon, and a measurement does not write.
const (
	LockMount     = "mount"
	LockLiveMount = "live mount"
	LockDiskUsage = "disk usage measurement"
)

// LockInterrupted holds a guest until the store has decided a migration that an earlier agent left.
const LockInterrupted = "cleanup of an interrupted migration"

// LockMigration is followed by the name of the target node.
const LockMigration = "migration to "

// LockClone holds a guest that is off and is cloned. Clones only read it, so any number of them share the lock, and nothing else has it before the last has ended.
const LockClone = "clone"

// TryLock takes the guest's lock for an operation, or returns an *api.GuestBusyError.
func (l *Locks) TryLock(id model.VMID, what string) (unlock func(), err error) {
	for end := time.Now().Add(moment); ; time.Sleep(moment / 200) {
		unlock, by := l.take(id, what)
		if unlock != nil {
			if l.Before != nil && what != LockReplication {
				l.Before(id)
			}
			if l.Prepare != nil {
				if err := l.Prepare(id, what); err != nil {
					unlock()
					return nil, err
				}
			}
			return unlock, nil
		}
		if !slices.Contains([]string{LockReplication, LockDeviceSync, LockUnprotect, LockCleanup, LockConfig, LockResize}, by.What) || time.Now().After(end) {
			return nil, &api.GuestBusyError{VMID: id, GuestOperation: *by}
		}
	}
}

// take returns nil and what has the lock if it is not free.
func (l *Locks) take(id model.VMID, what string) (unlock func(), by *api.GuestOperation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch by := l.operationLocked(id); {
	case by == nil:
		l.held[id], l.done[id] = what, make(chan struct{})
	case by.What != LockClone || what != LockClone:
		return nil, by
	}
	if what == LockClone {
		l.clones[id]++
	}
	return func() {
		l.mu.Lock()
		if what == LockClone {
			l.clones[id]--
		}
		if l.clones[id] == 0 {
			delete(l.held, id)
			delete(l.clones, id)
			delete(l.yielding, id)
			if done, ok := l.done[id]; ok {
				close(done)
				delete(l.done, id)
			}
		}
		l.mu.Unlock()
		l.Released()
	}, nil
}

// Operation implements api.GuestLocks.
func (l *Locks) Operation(id model.VMID) *api.GuestOperation {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.operationLocked(id)
}

func (l *Locks) operationLocked(id model.VMID) *api.GuestOperation {
	what, ok := l.held[id]
	if !ok {
		return nil
	}
	return &api.GuestOperation{What: what, Migration: strings.HasPrefix(what, LockMigration), Done: l.done[id]}
}

// Holders maps each locked guest to what holds it.
func (l *Locks) Holders() map[model.VMID]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.held)
}

// IsHeld reports whether an operation holds the guest's lock.
func (l *Locks) IsHeld(id model.VMID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[id] != ""
}
