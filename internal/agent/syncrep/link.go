package syncrep

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/qemuvm"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// qemuTimeout bounds a command. After a restart of the agent, QEMU may wait 16 s before it reconnects to the relay.
const qemuTimeout = time.Minute

// link is the relay of one QEMU process. Its socket stays while a disk may be attached to it, also between agents.
type link struct {
	vm       *qemuvm.VM
	relay    *nbd.Relay
	listener net.Listener
	wg       sync.WaitGroup

	// session is nil while none runs. alone is set if the record is stale then, and the relay is released.
	session *session
	alone   bool
	// attached are the disks that this agent has attached. A running session owns it.
	attached []disk
}

// disk is a replicated disk of a running guest.
type disk struct {
	qemu.Disk
	size int64
}

func quorumOf(d qemu.Disk) block.Quorum {
	return block.Quorum{Disk: d.ID, Object: d.Object(), Node: d.Node()}
}

func (s *Service) socket(id model.VMID) string {
	return filepath.Join(s.Paths.SyncRun(), id.String()+".sock")
}

// listen gives a guest a link, unless it has one. A new relay holds writes.
func (s *Service) listen(ctx context.Context, e *entry, vm *qemuvm.VM) error {
	if e.link != nil && e.link.vm == vm {
		return nil
	}
	s.finish(e)
	// The socket is replaced in one step, because its existence tells the next agent that QEMU may be waiting.
	path, user := s.socket(e.id), int(vm.Spec().User)
	if err := errors.Join(os.MkdirAll(s.Paths.SyncRun(), 0o700), os.Chmod(s.Paths.SyncRun(), 0o711)); err != nil {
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
	l := &link{vm: vm, relay: nbd.NewRelay()}
	if l.listener, err = net.FileListener(socket); err != nil {
		return err
	}
	l.wg.Go(l.accept)
	e.link = l
	return nil
}

func (l *link) accept() {
	const maxClients = 128 // twice the most disks; QEMU is not trusted
	slots := make(chan struct{}, maxClients)
	for {
		conn, err := l.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil { // out of descriptors
			time.Sleep(interval)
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
	l.stopSession()
	l.listener.Close()
	l.relay.Close()
	l.wg.Wait()
}

// finish closes a guest's link. If its process has exited, the session first records how.
func (s *Service) finish(e *entry) {
	l := e.link
	if l == nil {
		return
	}
	exited := !l.vm.Running()
	if exited && l.session != nil {
		select {
		case <-l.session.ended:
		case <-time.After(commitTimeout): // the next start compares the copies
		}
	}
	l.close()
	if e.link = nil; exited {
		_ = os.Remove(s.socket(e.id)) // a leftover only costs the next process a commit
	}
}

// release ends a running guest's session, and lets it write without its replica.
func (s *Service) release(ctx context.Context, e *entry, vm *qemuvm.VM) error {
	if err := s.listen(ctx, e, vm); err != nil || e.link.alone {
		return err
	}
	if !s.Quorate() { // a session that works is better than writes that wait
		return state.WriteError("suspend the replication of guest "+e.id.String(), store.ErrNoQuorum)
	}
	e.link.stopSession()
	if err := s.markStale(ctx, e.id, nil); err != nil {
		return err
	}
	e.link.relay.Release()
	e.link.alone = true
	return nil
}

// detach follows release. It gives the guest its plain disks again, and closes the link. The caller holds the guest's
// lock.
func (s *Service) detach(ctx context.Context, e *entry) error {
	if err := e.link.detachAll(ctx); err != nil {
		return fmt.Errorf("suspend the replication of guest %s: %w", e.id, err)
	}
	s.finish(e)
	return os.Remove(s.socket(e.id))
}

func (l *link) detachAll(ctx context.Context) error {
	ctx, l.attached = qmp.WithCommandTimeout(ctx, qemuTimeout), nil
	err := block.Of(l.vm).Unexport(ctx, readExport) // of an agent that exited during a resync
	for _, d := range l.vm.Spec().Disks {
		if err == nil {
			err = block.Of(l.vm).DetachRelay(ctx, quorumOf(d))
		}
	}
	return err
}

// pause pauses a guest whose writes the relay may be holding. QEMU then stops the vCPUs, but does not respond.
func pause(ctx context.Context, vm *qemuvm.VM) {
	const timeout = 2 * time.Second // QEMU is waiting for those writes already, and pauses after their release
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := vm.QMP(ctx)
	if err != nil {
		return
	}
	events := conn.Subscribe(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = conn.Execute(ctx, "stop", nil, nil) // QEMU carries it out even if nobody waits
		cancel()
	})
	for ev := range events {
		if ev.Name == "STOP" {
			cancel()
		}
	}
	wg.Wait()
}

// resume resumes a guest that replication has paused, if there is no reason for that any more.
func (s *Service) resume(ctx context.Context, vm *qemuvm.VM) error {
	id := vm.Spec().VMID
	job, _ := s.job(id)
	r := s.cached(id)
	e := s.entry(id)
	if r.Synchronous.Status != "" { // a forced removal of the job deletes the record
		e.paused.Store(r.Synchronous.Paused)
	}
	if !e.paused.Load() || s.mustWait(job, r) && !replica.Current(r, s.Node) {
		return nil
	}
	if s.Locks.Blocks(id) {
		return errLocked
	}
	unlock, err := s.Locks.TryLockOrBorrow(id, guest.LockReplication) // a backup may take hours
	if err != nil {
		return err
	}
	defer unlock()
	done, err := s.Arbiters.Of(id).BeginSync(func(error) {}) // not while the backup captures the disks
	if err != nil {
		return err
	}
	defer done()
	return s.unpause(ctx, vm)
}

// runs reports whether a job, which may be the zero value, is meant to keep a replica.
func (s *Service) runs(job pveconf.Replication) bool {
	return job.Synchronous && !job.Disable && job.Remove == "" && job.Target != s.Node && !s.Needless(job)
}

// mustWait reports whether a guest may run only while it is in sync. That begins when it first is.
func (s *Service) mustWait(job pveconf.Replication, r replica.Record) bool {
	return job.Strict && len(r.Volumes) > 0 && s.runs(job)
}

// unpause is resume for a caller that holds the guest's lock.
func (s *Service) unpause(ctx context.Context, vm *qemuvm.VM) error {
	status, err := vm.Status(ctx)
	if err == nil && (status.Status == "paused" || status.Status == "prelaunch") {
		err = vm.Continue(ctx)
	}
	if err != nil {
		return err
	}
	id := vm.Spec().VMID
	job, _ := s.job(id)
	if s.entry(id).paused.Store(false); s.cached(id).Synchronous.Status == "" {
		return nil
	}
	return s.commit(ctx, id, job, func(r replica.Record) (replica.Record, error) {
		r.Synchronous.Paused = false
		return r, nil
	})
}
