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
	// Released is called after each unlock.
	Released func()
	// Before, if not nil, stops background work that would disturb an operation on the guest.
	Before func(id model.VMID)
	// Prepare, if not nil, runs after Before and may refuse the operation.
	Prepare func(id model.VMID, what string) error
}

// Locks serializes the operations on each guest of this node.
type Locks struct {
	LocksDeps

	mu     sync.Mutex
	held   map[model.VMID]string        // the holder's description; guarded by mu
	clones map[model.VMID]int           // the number of clones that share the lock; guarded by mu
	done   map[model.VMID]chan struct{} // closed on release; guarded by mu

	interruptible map[model.VMID]*interruptible // guarded by mu
	scripts       map[model.VMID]*script        // guarded by mu
}

// NewLocks returns a new [Locks].
func NewLocks(d LocksDeps) *Locks {
	return &Locks{
		LocksDeps: d, held: map[model.VMID]string{}, clones: map[model.VMID]int{}, done: map[model.VMID]chan struct{}{},
		interruptible: map[model.VMID]*interruptible{}, scripts: map[model.VMID]*script{},
	}
}

// Short-lived holders, for which TryLock waits up to shortLockWait instead of failing. They are background work that no
// user requested, or operations that API clients follow immediately with the next one.
const (
	LockReplication = "replication"
	LockDeviceSync  = "recording the running configuration"
	LockUnprotect   = "HA: disable protection"
	LockCleanup     = "migration cleanup"
	LockConfig      = "configuration update"
	LockResize      = "disk resize"
	shortLockWait   = 3 * time.Second
)

// The locks of a container whose file systems the node uses. A live mount writes through the running container's
// storage daemon, and a disk usage measurement does not write.
const (
	LockMount     = "mount"
	LockLiveMount = "live mount"
	LockDiskUsage = "disk usage measurement"
)

// LockInterrupted is held until the outcome of a migration that was interrupted by a restart of the agent (the per-node
// daemon) has been read from or committed to the store (etcd).
const LockInterrupted = "cleanup of an interrupted migration"

// LockMigration is followed by the name of the target node.
const LockMigration = "migration to "

// LockClone is held while a stopped guest is cloned. Clones only read the guest, so they share the lock, and no other
// operation gets it until the last one has finished.
const LockClone = "clone"

// TryLock takes the guest's lock for an operation, or returns an *api.GuestBusyError.
func (l *Locks) TryLock(id model.VMID, what string) (unlock func(), err error) {
	for end := time.Now().Add(shortLockWait); ; time.Sleep(shortLockWait / 200) {
		unlock, by := l.acquire(id, what)
		if unlock != nil {
			return l.prepare(id, what, unlock)
		}
		if !slices.Contains([]string{
			LockReplication, LockDeviceSync, LockUnprotect, LockCleanup, LockConfig, LockResize,
		}, by.What) || time.Now().After(end) {
			return nil, &api.GuestBusyError{VMID: id, GuestOperation: *by}
		}
	}
}

// prepare readies a locked guest for an operation. If that fails, it unlocks.
func (l *Locks) prepare(id model.VMID, what string, unlock func()) (func(), error) {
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

// acquire takes the lock, or returns nil and its current holder.
func (l *Locks) acquire(id model.VMID, what string) (unlock func(), by *api.GuestOperation) {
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
			delete(l.interruptible, id)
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
	if s := l.scripts[id]; !ok && s != nil && s.writing != nil { // the write has outlasted the operation
		return &api.GuestOperation{What: LockConfig, Done: s.writing}
	}
	if !ok {
		return nil
	}
	return &api.GuestOperation{What: what, Migration: strings.HasPrefix(what, LockMigration), Done: l.done[id]}
}

// Holders maps each locked guest to the description of its lock holder.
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
