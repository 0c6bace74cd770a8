// Package syncrep replicates the local disks of guests synchronously. On the guest's node, the primary, it runs the
// steps of core/replica, whose DESIGN.md has the safety argument. On the other node, it exports the replicas over NBD,
// and promotes them to the guest's disks after a migration or failover.
//
// The guest's process sends a copy of each write to a relay in the agent, the per-node daemon. The relay (see [link])
// forwards it to the replica. The job's record in the store says whether the replica is stale, syncing or in sync.
// Invariant: nothing writes a guest's disk without its replica unless that record allows it.
//
// It does not manage jobs; agent/transfer/replication does. Start reading with [Service.Run] and session.go.
package syncrep

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
)

const (
	// reconcileInterval is how often the guests are reconciled without an event.
	reconcileInterval = time.Second
	// closeTimeout is how long a stopping agent tries to detach its guests from their relays, so that they keep
	// running.
	closeTimeout = 3 * time.Second
	// logLines is how many lines of a job's log are kept.
	logLines = 100
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node      string
	Paths     nodeconfig.Paths
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Files     state.Guests
	Storages  *storages.Service
	Processes *guest.Table
	Locks     *guest.Locks
	Arbiters  *arbiter.Guests
	Peers     *peer.Client
	Quorate   func() bool
	Online    func(node string) bool
	// Guards reports whether the guard (the node's self-fencing daemon) freezes a guest when this node's lease expires,
	// as it does for HA-managed guests.
	Guards func(model.VMID) bool
	// Timeout is how long a write may wait for the replica before that counts as failed.
	Timeout time.Duration
	// IdleDelay is how long a stopped guest must be left alone before its replica is synced.
	IdleDelay time.Duration
	// Volumes returns the volumes that a job replicates and their keys, or why it cannot.
	Volumes func(pveconf.Replication) (volumes, keys []string, err error)
	// HasNoDisks reports whether a job has no disks.
	HasNoDisks func(pveconf.Replication) bool
	// Reboot starts the task that shuts a guest down and starts it again.
	Reboot func(context.Context, model.VMID) error
}

// Service is both sides of synchronous replication on one node.
type Service struct {
	Deps

	wake chan struct{}
	wg   sync.WaitGroup
	// closed is cancelled when the agent stops, after which the store cache is no longer updated.
	closed    context.Context //nolint:containedctx // the lifetime of the service
	setClosed context.CancelFunc

	mu     sync.Mutex
	guests map[model.VMID]*entry
}

// entry is this node's state for one guest.
type entry struct {
	id model.VMID
	// lock guards link and server. It is a channel so that waiting for it can be cancelled.
	lock           chan struct{}
	link           *link          // set while this node is the primary
	server         *replicaServer // set while this node exports the replicas
	lastMaintained time.Time
	// nextFallbackCheck is when the deletion of the fallback snapshot, which is taken before a resync, may be retried.
	// noFallback is set while it is known that there is no such snapshot.
	nextFallbackCheck time.Time
	noFallback        bool
	// lastSlowDeletion is when the fallback snapshot was last deleted so slowly that the replicas may have become
	// stale.
	lastSlowDeletion time.Time

	// start is set from BeforeStart until the start has succeeded or failed. Meanwhile, only the start changes link.
	start atomic.Pointer[start]

	// offline is set while link syncs a stopped guest. lastBusy is when the guest was last seen running or locked.
	// inSyncRevision is the revision of the last configuration whose disks were all in sync.
	offline        atomic.Bool
	lastBusy       time.Time
	inSyncRevision int64

	// paused is the record's Paused, as last seen.
	paused atomic.Bool

	log []string // guarded by Service.mu
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	s := &Service{Deps: d, wake: make(chan struct{}, 1), guests: map[model.VMID]*entry{}}
	s.closed, s.setClosed = context.WithCancel(context.Background())
	return s
}

func (s *Service) entry(id model.VMID) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.guests[id] == nil {
		s.guests[id] = &entry{id: id, lock: make(chan struct{}, 1)}
	}
	return s.guests[id]
}

// existingEntry returns nil for a guest that has no entry.
func (s *Service) existingEntry(id model.VMID) *entry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.guests[id]
}

// withEntry calls f with a guest's entry locked.
func (s *Service) withEntry(ctx context.Context, id model.VMID, f func(*entry) error) error {
	e := s.entry(id)
	select {
	case e.lock <- struct{}{}:
		defer func() { <-e.lock }()
	case <-ctx.Done():
		return model.Errorf(model.ErrBusy, "the replication of guest %s is busy; retry", id)
	}
	if s.closed.Err() != nil {
		return model.Errorf(model.ErrUnavailable, "the agent of node %s is stopping", s.Node)
	}
	return f(e)
}

func (s *Service) logf(id model.VMID, format string, args ...any) {
	line, e := fmt.Sprintf(format, args...), s.entry(id)
	s.Log.Info("synchronous replication: "+line, "vmid", id)
	s.mu.Lock()
	defer s.mu.Unlock()
	e.log = append(e.log[max(0, len(e.log)+1-logLines):], time.Now().UTC().Format(time.DateTime)+" "+line)
}

// JobLog returns the log of a guest's replication since this agent started.
func (s *Service) JobLog(id model.VMID) []string {
	e := s.entry(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(e.log)
}

// Wake makes Run reconcile the guests again.
func (s *Service) Wake() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// Run keeps a session for each guest whose synchronous job needs one, and maintains the replicas, until ctx ends.
func (s *Service) Run(ctx context.Context) {
	changed, unsubscribe := s.Cache.Subscribe(state.ReplicationCfgKey, model.ReplicationPrefix)
	defer unsubscribe()
	for _, dir := range []string{s.Paths.SyncRun(), s.Paths.SyncReplicas()} {
		files, _ := os.ReadDir(dir) // there is none before the first job
		for _, f := range files {
			if id, err := model.ParseVMID(strings.TrimSuffix(f.Name(), filepath.Ext(f.Name()))); err == nil {
				s.entry(id)
			}
		}
	}
	tick := time.NewTicker(reconcileInterval)
	defer tick.Stop()
	for ctx.Err() == nil {
		for _, e := range s.entries() {
			select {
			case e.lock <- struct{}{}:
				s.wg.Go(func() {
					defer func() { <-e.lock }()
					if err := s.reconcile(ctx, e); err != nil && ctx.Err() == nil {
						s.Log.Debug("synchronous replication will retry", "vmid", e.id, "err", err)
					}
				})
			default:
			}
		}
		select {
		case <-ctx.Done():
		case <-tick.C:
		case <-changed:
		case <-s.wake:
		}
	}
	s.close(context.WithoutCancel(ctx))
}

// entries returns the guests that have or had a synchronous job.
func (s *Service) entries() []*entry {
	for _, job := range s.jobs() {
		if job.Synchronous {
			s.entry(job.Guest)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Values(s.guests))
}

func (s *Service) reconcile(ctx context.Context, e *entry) error {
	if e.start.Load() != nil {
		return nil
	}
	p, running := s.process(e.id)
	if running || e.lastBusy.IsZero() || s.Locks.IsHeld(e.id) {
		e.lastBusy = time.Now()
	}
	f, err := s.Files.Own(e.id)
	if staysStopped := e.offline.Load() && !running && err == nil; e.link != nil && e.link.guest != p && !staysStopped {
		s.closeLink(e)
	}
	s.reconcileFallback(ctx, e)
	if err != nil {
		return s.maintainReplicas(ctx, e)
	}
	if running && p.incoming() && e.link == nil { // promoting the replicas now would prolong the migration's downtime
		return nil
	}
	if err := s.takeOverIfDue(ctx, e); err != nil {
		return err
	}
	s.clearOutdatedError(ctx, e.id)
	job, _ := s.job(e.id)
	switch {
	case s.Processes.Unknown(e.id) != nil:
		return nil
	case !running:
		e.paused.Store(false)
		if err := s.checkStopped(ctx, f); err != nil {
			return err
		}
		return s.syncStopped(ctx, e, f)
	case !s.isActive(job):
		return s.stopReplicating(ctx, e, p)
	case e.link == nil && !s.mayRelyOnRelay(e.id) && s.Locks.IsHeld(e.id):
		return nil // do not attach the disks while another operation uses them
	}
	volumes, keys, jobErr := s.Volumes(job)
	if e.link != nil && e.link.session.isRunningFor(job, volumes, keys) {
		return nil
	}
	if err := s.listen(ctx, e, p); err != nil {
		return err
	}
	e.link.stopSession()
	s.startSession(ctx, e.link, job, volumes, keys, jobErr, false)
	return nil
}

// mayRelyOnRelay reports whether a running guest's disks may be attached to a relay, or the job's record says that the
// replica is in sync.
func (s *Service) mayRelyOnRelay(id model.VMID) bool {
	_, err := os.Stat(s.socket(id))
	return !errors.Is(err, os.ErrNotExist) || replica.Current(s.cachedRecord(id), s.Node)
}

// stopReplicating ends the replication of a running guest whose job is disabled or gone.
func (s *Service) stopReplicating(ctx context.Context, e *entry, p process) error {
	if e.link != nil || s.mayRelyOnRelay(e.id) {
		if err := s.release(ctx, e, p); err != nil {
			return err
		}
		if err := s.withGuestLock(e.id, func() error { return s.detach(ctx, e) }); err != nil {
			return err
		}
	}
	uses := func(volume string) bool { // as after a migration during which the job was removed by force
		return slices.ContainsFunc(p.disks(), func(d disk) bool { return d.volume == volume })
	}
	return errors.Join(s.removeFromManifest(e.id, uses), s.resume(ctx, p))
}

// withGuestLock calls f under a guest's lock. It returns errLocked if an operation holds that.
func (s *Service) withGuestLock(id model.VMID, f func() error) error {
	if s.Locks.IsHeld(id) {
		return errLocked
	}
	unlock, err := s.Locks.TryLock(id, guest.LockReplication)
	if err != nil {
		return errLocked
	}
	defer unlock()
	return f()
}

var errLocked = model.Errorf(model.ErrBusy, "another operation is using the guest")

// close ends all work when the agent stops. A guest that is HA-managed, and so would be frozen by the guard, or whose
// job is strict (it may not run without its replica), stays in sync, and its writes wait until the agent is back. Any
// other guest continues without its replica.
func (s *Service) close(ctx context.Context) {
	s.setClosed()
	ctx, cancel := context.WithTimeout(ctx, closeTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, e := range s.entries() {
		wg.Go(func() {
			e.lock <- struct{}{}
			defer func() { <-e.lock }()
			running := e.link != nil && e.link.guest.Running() && !e.offline.Load()
			if job, _ := s.job(e.id); running && !job.Strict && !s.Guards(e.id) {
				err := s.release(ctx, e, e.link.guest)
				if err == nil {
					err = s.withGuestLock(e.id, func() error { return s.detach(ctx, e) })
				}
				if err != nil {
					s.Log.Warn("the guest's writes wait until the agent runs again", "vmid", e.id, "err", err)
				}
			}
			s.closeLink(e)
			_ = s.closeIntact(ctx, e) // even after an error, the storage daemon is killed when the agent exits
		})
	}
	wg.Wait()
	s.wg.Wait()
}
