package agent

import (
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// guestLocksDeps are the dependencies of [guestLocks].
type guestLocksDeps struct {
	// released is told after each unlock.
	released func()
	// before ends what is done beside the guest's operations and would disturb them; nil for nothing.
	before func(id model.VMID)
}

// guestLocks serialises the operations on each guest of this node.
type guestLocks struct {
	guestLocksDeps

	mu     sync.Mutex
	held   map[model.VMID]string // what holds it; guarded by mu
	clones map[model.VMID]int    // how many hold it as cloning; guarded by mu
}

// newGuestLocks returns a new [guestLocks]. It starts nothing.
func newGuestLocks(d guestLocksDeps) *guestLocks {
	return &guestLocks{guestLocksDeps: d, held: map[model.VMID]string{}, clones: map[model.VMID]int{}}
}

// What holds a guest for a moment, so that others wait for it: nobody has asked for it, or programs ask for the next thing at once.
const (
	replicating  = "replication"
	noting       = "noting what the machine has"
	unprotecting = "HA: end protection"
	clearing     = "clearing up after a migration"
	configuring  = "changing its configuration"
	resizing     = "resizing a disk"
	moment       = 3 * time.Second
)

// cloning holds a guest that is off and is cloned. Clones only read it, so any number of them share the lock, and nothing else has it before the last has ended.
const cloning = "clone"

// tryLock takes the guest's lock for an operation, or says which one has it.
func (l *guestLocks) tryLock(id model.VMID, what string) (unlock func(), err error) {
	for end := time.Now().Add(moment); ; time.Sleep(moment / 200) {
		unlock, by := l.take(id, what)
		if unlock != nil {
			if l.before != nil && what != replicating {
				l.before(id)
			}
			return unlock, nil
		}
		if !slices.Contains([]string{replicating, noting, unprotecting, clearing, configuring, resizing}, by) || time.Now().After(end) {
			return nil, model.Errorf(model.ErrBusy, "guest %s is busy (%s): wait until that is done", id, by)
		}
	}
}

// take returns nil and what has the lock if it is not free.
func (l *guestLocks) take(id model.VMID, what string) (unlock func(), by string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if by, ok := l.held[id]; ok && (by != cloning || what != cloning) {
		return nil, by
	}
	l.held[id] = what
	if what == cloning {
		l.clones[id]++
	}
	return func() {
		l.mu.Lock()
		if what == cloning {
			l.clones[id]--
		}
		if l.clones[id] == 0 {
			delete(l.held, id)
			delete(l.clones, id)
		}
		l.mu.Unlock()
		l.released()
	}, ""
}

// holders maps each locked guest to what holds it.
func (l *guestLocks) holders() map[model.VMID]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.held)
}

// isHeld reports whether an operation holds the guest's lock.
func (l *guestLocks) isHeld(id model.VMID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.held[id] != ""
}
