package guest

import (
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// script is a hook script that is running.
type script struct {
	// lender is the done channel of the operation whose lock the script may share, or nil.
	lender chan struct{}
	// writing is not nil while the guest's file is written under another operation's lock, and is closed afterwards.
	writing chan struct{}
}

// lenders returns the operations whose lock a script shares in a phase. They read the configuration again afterwards,
// unlike a migration or backup, and hold nothing else that a write may wait for, unlike a destroy.
func lenders(phase string) []string {
	if phase == PreStart || phase == PostStart {
		return []string{"start", "start at boot", "reboot", "HA: start", "create", "restore", "failover"}
	}
	return []string{"stop", "reboot", "node shutdown", "HA: stop"}
}

// lend lets [Locks.TryLockForFile] share the guest's lock until end is called, which waits for a write in progress.
// The calls for one guest must not overlap.
func (l *Locks) lend(id model.VMID, phase string) (end func()) {
	s := &script{}
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(lenders(phase), l.held[id]) {
		s.lender = l.done[id]
	}
	l.scripts[id] = s
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for s.writing != nil {
			writing := s.writing
			l.mu.Unlock()
			<-writing
			l.mu.Lock()
		}
		delete(l.scripts, id)
	}
}

// TryLockForFile is TryLock for a write to the guest's configuration file. A hook script may edit that file, as in
// Proxmox VE, so while one runs, the write shares the lock of the start or stop that caused it.
func (l *Locks) TryLockForFile(id model.VMID) (unlock func(), err error) {
	const what = "configuration file update"
	l.mu.Lock()
	s := l.scripts[id]
	if s == nil || s.writing != nil || s.lender == nil || s.lender != l.done[id] {
		l.mu.Unlock()
		return l.TryLock(id, what)
	}
	s.writing = make(chan struct{})
	l.mu.Unlock()
	return l.prepare(id, what, func() {
		l.mu.Lock()
		close(s.writing)
		s.writing = nil
		l.mu.Unlock()
		l.Released()
	})
}
