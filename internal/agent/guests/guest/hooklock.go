package guest

import (
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// script is a hook script that is running.
type script struct {
	// writing is not nil while the guest's file is written under another operation's lock, and is closed afterwards.
	writing chan struct{}
}

// lend lets [Locks.TryLockForFile] share the guest's lock until end is called, which waits for a write in progress.
// The calls for one guest must not overlap.
func (l *Locks) lend(id model.VMID) (end func()) {
	s := &script{}
	l.mu.Lock()
	defer l.mu.Unlock()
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
// Proxmox VE, so while one runs, the write shares the lock of a start or stop. Those read the configuration again
// afterwards, unlike a migration or backup.
func (l *Locks) TryLockForFile(id model.VMID) (unlock func(), err error) {
	const what = "configuration file update"
	lenders := []string{"start", "start at boot", "stop", "reboot", "node shutdown", "HA: start", "HA: stop"}
	l.mu.Lock()
	s := l.scripts[id]
	if s == nil || s.writing != nil || !slices.Contains(lenders, l.held[id]) {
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
