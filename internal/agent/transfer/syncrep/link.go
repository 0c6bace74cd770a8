package syncrep

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/nbd"
)

// qemuTimeout bounds a command. After a restart of the agent (the per-node daemon), QEMU may wait 16 s before it
// reconnects to the relay.
const qemuTimeout = time.Minute

// link is the NBD relay of one guest process, with the session that replicates through it. The process sends a copy of
// each write to the relay, which forwards it to the replica, holds it (does not acknowledge it), or, once released,
// acknowledges it without the replica. The relay's socket file exists while a disk may be attached to it, also across
// agent restarts.
type link struct {
	guest    process
	relay    *nbd.Relay
	listener net.Listener
	wg       sync.WaitGroup

	// session is nil while none runs. released is set if the job's record in the store then says that the replica is
	// stale, and the relay is released.
	session  *session
	released bool
	// attached are the disks that are known to write to the relay. noWritesAcked is set while the relay has
	// acknowledged none of the process's writes. A running session owns both fields.
	attached      []disk
	noWritesAcked bool
	// rebooted is set once a session has asked for the reboot of a container with direct volumes.
	rebooted bool

	// diverged is set when a write has failed on the local disk but may have reached the replica. The base bitmaps (see
	// basePrefix) mark its blocks.
	diverged atomic.Bool
	watchers sync.WaitGroup
	unwatch  context.CancelFunc
}

func (s *Service) socket(id model.VMID) string {
	return filepath.Join(s.Paths.SyncRun(), id.String()+".sock")
}

// listen creates the guest's link, unless it has one for p. A new relay holds writes.
func (s *Service) listen(ctx context.Context, e *entry, p process) error {
	if e.link != nil && e.link.guest == p {
		return nil
	}
	s.closeLink(e)
	// The socket is replaced atomically, because its existence tells a restarted agent that QEMU may be waiting for it.
	path, user := s.socket(e.id), p.user()
	if err := s.createRunDir(); err != nil {
		return err
	}
	socket, _, err := nbd.Listen(ctx, path, 0)
	if err != nil {
		return fmt.Errorf("create the relay's socket: %w", err)
	}
	defer socket.Close()
	if err := os.Chown(path, user, -1); err != nil {
		return err
	}
	l := &link{guest: p, relay: nbd.NewRelay(), attached: s.previouslyAttached(p)}
	if l.listener, err = net.FileListener(socket); err != nil {
		return err
	}
	l.wg.Go(l.accept)
	ctx, l.unwatch = context.WithCancel(context.WithoutCancel(ctx))
	for _, w := range writersOf(p.disks()) {
		l.watchers.Go(func() { l.watch(ctx, w) })
	}
	e.link = l
	return nil
}

func (l *link) accept() {
	const maxClients = 128 // twice the maximum number of disks; QEMU is not trusted
	slots := make(chan struct{}, maxClients)
	for {
		conn, err := l.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // out of descriptors
			time.Sleep(reconcileInterval)
			continue
		}
		select {
		case slots <- struct{}{}:
			l.wg.Go(func() {
				l.relay.Serve(conn)
				<-slots
			})
		default:
			conn.Close()
		}
	}
}

// stopSession ends the session. The relay may hold writes afterwards.
func (l *link) stopSession() {
	if l.session != nil {
		l.session.cancel()
		<-l.session.ended
		l.session = nil
	}
}

func (l *link) close() {
	l.unwatch()
	l.stopSession()
	l.watchers.Wait()
	if l.listener != nil { // a stopped guest has none
		l.listener.Close()
	}
	l.relay.Close()
	l.wg.Wait()
}

// closeLink closes a guest's link. If the process has exited, it first waits for the session to record whether the stop
// was clean.
func (s *Service) closeLink(e *entry) {
	l := e.link
	if l == nil {
		return
	}
	exited := !l.guest.Running()
	if exited && l.session != nil {
		select {
		case <-l.session.ended:
		case <-time.After(commitTimeout): // without that record, the next start compares the disks with their replicas
		}
	}
	l.close()
	if e.offline.Swap(false) {
		e.lastBusy = time.Now()
	}
	if e.link = nil; exited {
		_ = os.Remove(s.socket(e.id)) // a leftover socket only causes one extra write to the store
		_ = s.forgetAttachment(e.id)  // the next start removes the file too
	}
}

// release ends a running guest's session, and lets it write without its replica.
func (s *Service) release(ctx context.Context, e *entry, p process) error {
	if err := s.listen(ctx, e, p); err != nil || e.link.released {
		return err
	}
	if !s.Quorate() { // the replica cannot be marked stale, so stopping the session would block the guest's writes
		return state.WriteError("suspend the replication of guest "+e.id.String(), store.ErrNoQuorum)
	}
	if err := s.takeOverIfDue(ctx, e); err != nil {
		return err
	}
	e.link.stopSession()
	if err := s.markStale(ctx, e.id, nil); err != nil {
		return err
	}
	e.link.relay.Release()
	e.link.released = true
	return nil
}

// detach detaches the guest's disks from the relay, and closes the link. The caller has called release, and holds the
// guest's lock.
func (s *Service) detach(ctx context.Context, e *entry) error {
	if err := s.detachAll(ctx, e.link); err != nil {
		return fmt.Errorf("suspend the replication of guest %s: %w", e.id, err)
	}
	s.closeLink(e)
	return os.Remove(s.socket(e.id))
}

// watch sets l.diverged when a request of w fails, or when the event for such a failure may have been missed.
func (l *link) watch(ctx context.Context, w *writer) {
	for first := true; ctx.Err() == nil && l.guest.Running(); wait.Sleep(ctx, pollInterval) {
		conn, err := w.QMP(ctx)
		if err != nil {
			continue
		}
		events := conn.Subscribe(ctx)
		if !first {
			l.diverged.Store(true)
		}
		first = false
		for ev := range events {
			if ev.Name == "QUORUM_FAILURE" {
				l.diverged.Store(true)
			}
		}
	}
}

// resume resumes a guest that replication has paused, if the reason no longer applies.
func (s *Service) resume(ctx context.Context, p process) error {
	id := p.id
	job, _ := s.job(id)
	r := s.cachedRecord(id)
	e := s.entry(id)
	if r.Synchronous.Status != "" { // a forced removal of the job deletes the record
		e.paused.Store(r.Synchronous.Paused)
	}
	if !e.paused.Load() || s.requiresInSync(job, r) && !replica.Current(r, s.Node) {
		return nil
	}
	if s.Locks.Blocks(id) {
		return errLocked
	}
	unlock, err := s.Locks.TryLockOrBorrow(id, guest.LockReplication) // do not wait for a backup, which may take hours
	if err != nil {
		return err
	}
	defer unlock()
	done, err := s.Arbiters.Of(id).BeginSync(func(error) {}) // fails while the backup captures the disks
	if err != nil {
		return err
	}
	defer done()
	return s.unpause(ctx, p)
}

// isActive reports whether a job, which may be the zero value, should be replicating from this node.
func (s *Service) isActive(job pveconf.Replication) bool {
	return job.Synchronous && !job.Disable && job.Remove == "" && job.Target != s.Node && !s.HasNoDisks(job)
}

// requiresInSync reports whether a guest may run only while its replica is in sync. That applies to a strict job once
// its first sync has completed.
func (s *Service) requiresInSync(job pveconf.Replication, r replica.Record) bool {
	return job.Strict && len(r.Volumes) > 0 && s.isActive(job)
}

// unpause is like resume, for a caller that holds the guest's lock.
func (s *Service) unpause(ctx context.Context, p process) error {
	if err := p.unpause(ctx); err != nil {
		return err
	}
	id := p.id
	job, _ := s.job(id)
	if s.entry(id).paused.Store(false); s.cachedRecord(id).Synchronous.Status == "" {
		return nil
	}
	return s.commit(ctx, id, job, func(r replica.Record) (replica.Record, error) {
		r.Synchronous.Paused = false
		return r, nil
	})
}
