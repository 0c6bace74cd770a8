package syncrep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// poll is how often a session looks whether it may proceed.
	poll = 50 * time.Millisecond
	// The wait after a failed attempt doubles from firstRetry to lastRetry.
	firstRetry, lastRetry = 250 * time.Millisecond, 30 * time.Second
	// renewInterval is how often the bitmaps are reset, which bounds what a resync has to compare.
	renewInterval = 5 * time.Minute
)

// session runs the steps of core/replica for one process and one set of disks.
type session struct {
	*Service
	link          *link
	id            model.VMID
	job           pveconf.Replication
	volumes, keys []string
	unfit         error // why the job cannot run

	cancel context.CancelFunc
	ended  chan struct{}
	// retry ends the wait for the next attempt, and verify has a verification for Watch.
	retry  chan struct{}
	verify chan verification
	// open is the connection to the replica, or nil. done and total are the progress of a resync in bytes.
	open        atomic.Pointer[connection]
	done, total atomic.Int64

	// The rest belongs to run.
	// answer and streams are what Connect has opened, until Copy uses them.
	answer   opened
	streams  map[string]io.ReadWriteCloser
	cause    error // of the last failure
	failures int
	began    time.Time
	sent     int64
	// distrusted is set while the replica is known to differ in blocks that no bitmap marks.
	distrusted bool
}

// connection is the primary's end of one connection to the replica.
type connection struct {
	*nbd.Mirror
	opened
}

func (s *Service) startSession(
	ctx context.Context, l *link, job pveconf.Replication, volumes, keys []string, unfit error,
) {
	ctx, cancel := context.WithCancel(qmp.WithCommandTimeout(context.WithoutCancel(ctx), qemuTimeout))
	l.alone, l.session = false, &session{
		Service: s, link: l, id: job.Guest, job: job, volumes: volumes, keys: keys, unfit: unfit, cancel: cancel,
		ended: make(chan struct{}), retry: make(chan struct{}, 1), verify: make(chan verification),
	}
	go l.session.run(ctx)
}

// serves reports whether the session, which may be nil, runs and is for these disks.
func (s *session) serves(job pveconf.Replication, volumes, keys []string) bool {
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

func (s *session) run(ctx context.Context) {
	defer close(s.ended)
	defer s.disconnect()
	for step := replica.MarkStale; step != replica.End; {
		result, err := replica.Done, s.do(ctx, step)
		switch {
		case errors.Is(err, errDeposed):
			result = replica.Deposed
		case !s.link.guest.Running():
			result = s.exit()
		case ctx.Err() != nil:
			return
		case err != nil:
			if result = replica.Failed; step == replica.MarkStale {
				s.Log.Debug("cannot record that the replica is stale", "vmid", s.id, "err", err)
				state.Sleep(ctx, firstRetry)
			} else {
				s.cause, s.failures = err, s.failures+1
			}
		}
		step = replica.Next(step, result)
	}
}

// exit says how the guest has exited.
func (s *session) exit() replica.Result {
	if c := s.open.Load(); c == nil || !c.Finish() || s.distrusted {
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
}

// do carries out a step. It ends early if the guest exits, or if the step needs the connection and that fails.
func (s *session) do(ctx context.Context, step replica.Step) error {
	if step == replica.MarkClean {
		return s.advance(context.WithoutCancel(ctx), model.SyncInSync, replica.Clean)
	}
	if step == replica.MarkStale {
		s.disconnect()
	}
	if step == replica.Copy {
		s.open.Store(&connection{s.link.relay.Forward(s.streams, s.Timeout), s.answer})
		s.streams = nil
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
		return s.fallBehind(ctx)
	case replica.Release:
		s.link.relay.Release()
		return nil
	case replica.Connect:
		return s.connect(ctx)
	case replica.MarkSyncing:
		return s.advance(ctx, model.SyncStale, func(r replica.Record) replica.Record {
			return replica.Syncing(r, s.answer.Copies)
		})
	case replica.Copy:
		return s.resync(ctx, c)
	case replica.MarkInSync:
		return s.caughtUp(ctx)
	default:
		return s.watch(ctx, c)
	}
}

// advance commits the next record, if the record is still the one that this session wrote last.
func (s *session) advance(ctx context.Context, from string, next func(replica.Record) replica.Record) error {
	return s.commit(ctx, s.id, s.job, func(r replica.Record) (replica.Record, error) {
		if r.Synchronous.Status != from || r.Source != s.Node || r.Target != s.job.Target {
			return r, errChanged
		}
		return next(r), nil
	})
}

var errChanged = errors.New("the job was changed")

// fallBehind commits that the replica is stale. In strict mode, after a failure or a restart of the agent, it pauses
// the guest before its writes are released.
func (s *session) fallBehind(ctx context.Context) error {
	job, _ := s.Service.job(s.id)
	r := s.cached(s.id)
	pausing := (s.cause != nil || replica.Current(r, s.Node)) && s.mustWait(job, r) && s.link.guest.executes(ctx)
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

func (s *session) caughtUp(ctx context.Context) error {
	took := time.Since(s.began)
	err := s.advance(ctx, model.SyncSyncing, func(r replica.Record) replica.Record {
		r.Bytes, r.Seconds = s.sent, took.Seconds()
		return replica.InSync(r, s.volumes, s.keys, time.Now().Unix())
	})
	if err == nil {
		s.cause, s.failures, s.distrusted = nil, 0, false
		s.logf(s.id, "in sync with node %s: sent %s in %.1f s", s.job.Target, units.FormatBytes(s.sent), took.Seconds())
	}
	return err
}

// watch waits for a failure, and meanwhile does what needs a replica that is in sync.
func (s *session) watch(ctx context.Context, c *connection) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for renewed := time.Now(); ; {
		if !replica.Current(s.cached(s.id), s.Node) {
			return errChanged
		}
		_ = s.resume(ctx, s.link.guest) // it is retried
		if time.Since(renewed) > renewInterval {
			// After a failure, the old bitmaps remain valid.
			_, renewed = s.undisturbed(ctx, func(ctx context.Context) error { return s.renewBitmaps(ctx, c) }), time.Now()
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

// awaitRetry waits after a failure. It ends early when the target comes back online.
func (s *session) awaitRetry(ctx context.Context) {
	if s.failures == 0 {
		return
	}
	offline := !s.Online(s.job.Target)
	for end := time.Now().Add(min(firstRetry<<min(s.failures-1, 10), lastRetry)); time.Now().Before(end); {
		_ = s.resume(ctx, s.link.guest) // strict mode may have been turned off
		select {
		case <-ctx.Done():
			return
		case <-s.retry:
			return
		case <-time.After(firstRetry):
		}
		if offline && s.Online(s.job.Target) {
			return
		}
	}
}

func (s *session) connect(ctx context.Context) (err error) {
	s.awaitRetry(ctx)
	_ = s.resume(ctx, s.link.guest) // it is retried
	if s.unfit != nil {
		return s.unfit
	}
	for err := s.attach(ctx); err != nil; err = s.attach(ctx) {
		if state.Sleep(ctx, poll); !errors.Is(err, errLocked) || ctx.Err() != nil {
			return err
		}
	}
	s.began, s.sent = time.Now(), 0
	request := openRequest{VMID: s.id}
	for _, d := range s.link.attached {
		request.Disks = append(request.Disks, wantedDisk{Key: d.Disk, Volume: d.volume, Format: d.format, Size: d.size})
	}
	if s.answer, err = call[opened](ctx, s.Service, s.job.Target, openPath, request); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	s.streams = map[string]io.ReadWriteCloser{}
	for _, d := range s.link.attached {
		query := url.Values{"vmid": {s.id.String()}, "token": {s.answer.Token}, "disk": {d.Disk}}
		stream, err := peer.Upgrade(ctx, s.Peers, s.job.Target, streamPath, query)
		if err != nil {
			return err
		}
		s.streams[d.Disk] = stream
	}
	return nil
}

// attach makes the replicated disks write to the relay, and no others.
func (s *session) attach(ctx context.Context) error {
	l := s.link
	if slices.EqualFunc(l.attached, s.volumes, func(d disk, volume string) bool { return d.volume == volume }) {
		return nil
	}
	return s.locked(s.id, func() error {
		if err := l.detachAll(ctx); err != nil {
			return err
		}
		has := l.guest.disks()
		var all []disk
		for i, key := range s.keys {
			at := slices.IndexFunc(has, func(d disk) bool { return d.Disk == key && d.volume == s.volumes[i] })
			if at < 0 {
				return fmt.Errorf("the running guest does not have %s; stop and start it", key)
			}
			d := has[at]
			if err := l.guest.attach(ctx, &d, s.socket(s.id)); err != nil {
				return fmt.Errorf("cannot replicate %s: %w", key, err)
			}
			if all = append(all, d); d.dropsDiscards {
				s.logf(s.id, "NOTE: only `sauh vm agent %s trim` frees space on %s while it is replicated", s.id, key)
			}
		}
		l.attached = all
		return nil
	})
}

// call makes a request that may take as long as the target's storage does. It ends when that node goes offline.
func call[T any](ctx context.Context, s *Service, node, path string, request any) (answer T, err error) {
	offline := model.Errorf(model.ErrUnavailable, "node %s is offline", node)
	if !s.Online(node) {
		return answer, offline
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for state.Sleep(ctx, interval); ctx.Err() == nil; state.Sleep(ctx, interval) {
			if !s.Online(node) {
				cancel(offline)
			}
		}
	}()
	if answer, err = peer.Call[T](ctx, s.Peers, node, path, request); err != nil {
		err = cmp.Or(context.Cause(ctx), err)
	}
	return answer, err
}
