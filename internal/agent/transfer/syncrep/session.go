package syncrep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// pollInterval is how often a session checks whether it may proceed.
	pollInterval = 50 * time.Millisecond
	// The wait after a failed attempt doubles from minBackoff to maxBackoff.
	minBackoff, maxBackoff = 250 * time.Millisecond, 30 * time.Second
	// maxRejoins is how many connections may be lost in a row before the guest continues without its replica.
	maxRejoins = 3
	// renewInterval is how often the bitmaps are reset, which bounds what a resync has to compare.
	renewInterval = 5 * time.Minute
)

// session runs the steps of core/replica for one process and one set of disks. It keeps the job's record in the store
// up to date, which says whether the replica is stale, syncing or in sync.
type session struct {
	*Service
	link          *link
	id            model.VMID
	job           pveconf.Replication
	volumes, keys []string
	jobErr        error // why the job cannot run

	cancel context.CancelFunc
	ended  chan struct{}
	// retry ends the backoff before the next attempt. verify passes a verification request to the Watch step.
	retry  chan struct{}
	verify chan verification
	// open is the connection to the replica, or nil. done and total are the progress of a resync in bytes.
	open        atomic.Pointer[connection]
	done, total atomic.Int64
	// startResult receives nil when a starting guest may run, because its replica is identical or recorded as stale.
	// Otherwise, it receives the reason why the guest must not run.
	startResult chan error

	// Only run uses the remaining fields. starting is set until startResult has been sent. rejoined is set if the
	// connection was opened by the Rejoin step.
	starting, rejoined bool
	// response and streams are what Connect or Rejoin has opened, until the next step uses them.
	response  openResponse
	streams   map[string]io.ReadWriteCloser
	cause     error // the last failure
	failures  int
	began     time.Time
	bytesSent int64
	// bitmapsInvalid is set while the replica is known to differ in blocks that no bitmap marks.
	bitmapsInvalid bool
}

// connection is the primary's end of one connection to the replica.
type connection struct {
	*nbd.Mirror
	openResponse
}

// startSession runs a session on l. starting says that the guest has not run yet, and that its start holds its lock.
func (s *Service) startSession(
	ctx context.Context, l *link, job pveconf.Replication, volumes, keys []string, jobErr error, starting bool,
) {
	ctx, cancel := context.WithCancel(qmp.WithCommandTimeout(context.WithoutCancel(ctx), qemuTimeout))
	l.released, l.session = false, &session{
		Service: s, link: l, id: job.Guest, job: job, volumes: volumes, keys: keys, jobErr: jobErr, cancel: cancel,
		ended: make(chan struct{}), retry: make(chan struct{}, 1), verify: make(chan verification),
		starting: starting, startResult: make(chan error, 1),
	}
	r := s.cachedRecord(job.Guest)
	attached := jobErr == nil && l.has(volumes) && listsExactly(r, job, volumes, keys)
	go l.session.run(ctx, replica.First(r, s.Node, attached))
}

// isRunningFor reports whether the session, which may be nil, is for this job and these disks, and has not ended before
// its guest.
func (s *session) isRunningFor(job pveconf.Replication, volumes, keys []string) bool {
	if s == nil {
		return false
	}
	select {
	case <-s.ended:
		return !s.link.guest.Running()
	default:
		return s.job.ID == job.ID && s.job.Target == job.Target && slices.Equal(s.volumes, volumes) &&
			slices.Equal(s.keys, keys)
	}
}

// listsExactly reports whether a record is about a job's target, and these volumes under these keys.
func listsExactly(r replica.Record, job pveconf.Replication, volumes, keys []string) bool {
	return r.Target == job.Target && slices.Equal(r.Volumes, volumes) && slices.Equal(r.Keys, keys)
}

func (s *session) run(ctx context.Context, step replica.Step) {
	defer close(s.ended)
	defer s.unblockStart(errors.New("the guest has stopped, or belongs to another node"))
	defer s.disconnect()
	for step != replica.End {
		result, err := replica.Done, s.do(ctx, step)
		switch {
		case errors.Is(err, errDeposed):
			result = replica.Deposed
		case !s.link.guest.Running():
			result = s.exit()
		case ctx.Err() != nil:
			return
		case err != nil:
			result = s.fail(ctx, step, err)
		}
		if step == replica.MarkStale || step == replica.MarkInSync && result == replica.Done {
			s.unblockStart(err)
		}
		step = replica.Next(step, result)
	}
}

func (s *session) unblockStart(err error) {
	if s.starting {
		s.starting = false
		s.startResult <- err
	}
}

// fail records why a step has failed. A failed rejoin does not count as a failure of the job; if its cause persists,
// Connect reports it.
func (s *session) fail(ctx context.Context, step replica.Step, err error) replica.Result {
	switch {
	case step == replica.MarkStale:
		s.Log.Debug("cannot record that the replica is stale", "vmid", s.id, "err", err)
		wait.Sleep(ctx, minBackoff)
	case step == replica.Rejoin && errors.Is(err, errJobChanged):
		// expected on the source of a migration, so not logged
	case step == replica.Rejoin || errors.Is(err, errSlowRecheck):
		s.logf(s.id, "the replica cannot stay in sync: %v", err)
	default:
		s.cause, s.failures = err, s.failures+1
	}
	if errors.Is(err, nbd.ErrConnectionLost) && s.failures <= maxRejoins {
		return replica.Disconnected
	}
	return replica.Failed
}

// exit returns the result for a guest that has exited.
func (s *session) exit() replica.Result {
	if s.link.guest.stopped() != nil { // the sync of a stopped guest ends only in the Watch step, when it is in sync
		return replica.Stopped
	}
	if c := s.open.Load(); c == nil || !c.Finish() || s.bitmapsInvalid {
		return replica.Crashed
	}
	if s.link.watchers.Wait(); s.link.diverged.Load() {
		return replica.Crashed
	}
	return replica.Stopped
}

func (s *session) disconnect() {
	if c := s.open.Swap(nil); c != nil {
		c.Close()
	}
	for _, stream := range s.streams {
		stream.Close()
	}
	s.streams = nil
	s.closeDisks()
}

// do executes a step. It ends early if the guest exits, or if the step needs the connection and that fails.
func (s *session) do(ctx context.Context, step replica.Step) error {
	if step == replica.MarkClean {
		return s.advance(context.WithoutCancel(ctx), model.SyncInSync, replica.Clean)
	}
	if step == replica.MarkStale || step == replica.Rejoin {
		s.disconnect()
	}
	if step == replica.Copy || step == replica.Recheck {
		s.open.Store(&connection{s.link.relay.Forward(s.streams, s.Timeout), s.response})
		s.streams, s.link.noWritesAcked, s.rejoined = nil, false, step == replica.Recheck
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c, lost := s.open.Load(), (<-chan struct{})(nil)
	if c != nil {
		lost = c.Done()
	}
	go func() {
		select {
		case <-lost:
			cancel(fmt.Errorf("the replica on node %s failed: %w", s.job.Target, c.Err()))
		case <-s.link.guest.Done():
			cancel(errors.New("the guest has stopped"))
		case <-ctx.Done():
		}
	}()
	if err := s.step(ctx, step, c); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

func (s *session) step(ctx context.Context, step replica.Step, c *connection) error {
	switch step {
	case replica.MarkStale:
		return s.recordStale(ctx)
	case replica.Release:
		s.link.noWritesAcked = false
		s.link.relay.Release()
		return nil
	case replica.Rejoin:
		return s.rejoin(ctx)
	case replica.Recheck:
		return s.recheck(ctx, c)
	case replica.Connect:
		return s.connect(ctx)
	case replica.MarkSyncing:
		return s.advance(ctx, model.SyncStale, func(r replica.Record) replica.Record {
			return replica.Syncing(r, s.response.Copies)
		})
	case replica.Copy:
		return s.resync(ctx, c)
	case replica.MarkInSync:
		return s.markInSync(ctx)
	default:
		if stopped := s.link.guest.stopped(); stopped != nil {
			close(stopped.manualLifetime)
			return nil
		}
		return s.watch(ctx, c)
	}
}

// advance commits the next record, if the record is still the one that this session wrote last.
func (s *session) advance(ctx context.Context, from string, next func(replica.Record) replica.Record) error {
	return s.commit(ctx, s.id, s.job, func(r replica.Record) (replica.Record, error) {
		if r.Synchronous.Status != from || r.Source != s.Node || r.Target != s.job.Target {
			return r, errJobChanged
		}
		return next(r), nil
	})
}

var errJobChanged = errors.New("the job was changed")

// recordStale commits that the replica is stale. In strict mode, where a guest may not run without its replica, after a
// failure or a restart of the node's agent, it pauses the guest before its writes are released.
func (s *session) recordStale(ctx context.Context) error {
	job, _ := s.Service.job(s.id)
	r := s.cachedRecord(s.id)
	pausing := (s.cause != nil || replica.Current(r, s.Node)) && s.requiresInSync(job, r) &&
		s.link.guest.isUnpaused(ctx)
	var known string
	err := s.markStale(ctx, s.id, func(old replica.Record, next *replica.Record) {
		if known = old.Error; s.cause != nil {
			next.Failures, next.Error = next.Failures+1, s.cause.Error()
		}
		next.Synchronous.Paused = next.Synchronous.Paused || pausing
	})
	if err == nil && s.cause != nil && s.cause.Error() != known {
		s.logf(s.id, "WARN: the guest has only one copy of its disks: %v", s.cause)
	}
	if err == nil && pausing {
		s.logf(s.id, "pausing the guest, because the job is strict")
		s.link.guest.pause(ctx)
	}
	return err
}

func (s *session) markInSync(ctx context.Context) error {
	// another guest may have been starting when the job was added
	if err := s.checkNoOtherWriters(s.id, s.volumes); err != nil {
		return err
	}
	if err := s.saveAttachment(s.id, attachment{Disks: s.link.diskSpecs()}); err != nil {
		return err
	}
	took, from := time.Since(s.began), model.SyncSyncing
	if s.rejoined {
		from = model.SyncInSync
	}
	err := s.advance(ctx, from, func(r replica.Record) replica.Record {
		r.Bytes, r.Seconds = s.bytesSent, took.Seconds()
		return replica.InSync(r, s.volumes, s.keys, time.Now().Unix())
	})
	if err == nil {
		s.cause, s.failures, s.bitmapsInvalid = nil, 0, false
		s.logf(s.id, "in sync with node %s: sent %s in %.1f s", s.job.Target, units.FormatBytes(s.bytesSent),
			took.Seconds())
	}
	return err
}

// watch waits for a failure. Meanwhile it does the work that needs a replica in sync: it resumes the guest, renews the
// bitmaps and runs verifications.
func (s *session) watch(ctx context.Context, c *connection) error {
	tick := time.NewTicker(reconcileInterval)
	defer tick.Stop()
	for renewed := time.Now(); ; {
		if !replica.Current(s.cachedRecord(s.id), s.Node) {
			return errJobChanged
		}
		_ = s.resume(ctx, s.link.guest) // the next tick retries a failed resume
		if time.Since(renewed) > renewInterval {
			// After a failure, the old bitmaps remain valid.
			_, renewed = s.betweenOperations(ctx, func(ctx context.Context) error {
				return s.renewBitmaps(ctx, c)
			}), time.Now()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case v := <-s.verify:
			if err := s.compare(ctx, c, v); err != nil {
				return err
			}
		case <-tick.C:
		}
	}
}
