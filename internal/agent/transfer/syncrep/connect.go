package syncrep

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/url"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/host/wait"
)

// awaitRetry backs off after a failure. It returns early when the target comes back online.
func (s *session) awaitRetry(ctx context.Context) {
	if s.failures == 0 {
		return
	}
	offline := !s.Online(s.job.Target)
	for end := time.Now().Add(min(minBackoff<<min(s.failures-1, 10), maxBackoff)); time.Now().Before(end); {
		_ = s.resume(ctx, s.link.guest) // strict mode may have been turned off
		select {
		case <-ctx.Done():
			return
		case <-s.retry:
			return
		case <-time.After(minBackoff):
		}
		if offline && s.Online(s.job.Target) {
			s.failures = 1 // its agent may not be ready yet, and the next wait must be short
			return
		}
	}
}

// connect implements the step [replica.Connect], which opens the connection to the replica for a resync.
func (s *session) connect(ctx context.Context) error {
	s.awaitRetry(ctx)
	_ = s.resume(ctx, s.link.guest) // the next attempt retries a failed resume
	if s.jobErr != nil {
		return s.jobErr
	}
	if err := s.checkNoOtherWriters(s.id, s.volumes); err != nil {
		return err
	}
	if stopped := s.link.guest.stopped(); stopped != nil {
		if err := s.openDisks(ctx, stopped); err != nil {
			return err
		}
	}
	if err := s.rebootIfDirect(ctx); err != nil {
		return err
	}
	for !s.link.has(s.volumes) {
		err := s.withGuestLock(s.id, func() error { return s.attach(ctx, s.link, s.volumes, s.keys) })
		if err == nil {
			break
		}
		if !wait.Sleep(ctx, pollInterval) || !errors.Is(err, errLocked) {
			return err
		}
	}
	return s.openStreams(ctx, openRequest{})
}

// rejoin implements the step [replica.Rejoin], which reconnects to a replica that is still in sync. It waits for a
// restarting agent (the daemon of the replica's node) as long as a write waits for an unresponsive replica. Time
// without quorum does not count, because the held writes of a running guest could not be released then either.
func (s *session) rejoin(ctx context.Context) error {
	request := openRequest{Rejoin: true, Unflushed: !s.starting && !s.link.noWritesAcked}
	for end := time.Now().Add(s.Timeout); ; wait.Sleep(ctx, pollInterval) {
		// if the target's liveness record cannot be decoded, keep waiting
		live, _ := storecache.Get[model.Live](s.Cache.Snapshot(), model.LivePrefix+s.job.Target)
		switch {
		case !replica.Current(s.cachedRecord(s.id), s.Node):
			return errJobChanged
		case live.Value.Fenced || live.Value.CleanShutdown:
			return errOffline(s.job.Target)
		case !s.starting && !s.Quorate():
			end = time.Now().Add(s.Timeout)
		}
		try, cancel := context.WithDeadline(ctx, end)
		err := s.openStreams(try, request)
		cancel()
		transient := errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrBusy) ||
			errors.Is(err, store.ErrNoQuorum)
		if err == nil || ctx.Err() != nil || (s.starting || s.Quorate()) && (!transient || time.Now().After(end)) {
			return err
		}
		s.disconnect()
	}
}

var errSlowRecheck = errors.New("the guest did not stop in order, and comparing its disks would delay its start")

// recheck implements the step [replica.Recheck], which compares the disks with their replicas after a rejoin. It
// has a timeout if the guest's start is waiting for it.
func (s *session) recheck(ctx context.Context, c *connection) error {
	if s.starting {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, s.Timeout, errSlowRecheck)
		defer cancel()
	}
	if err := s.resync(ctx, c); err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// openStreams asks the target to open the replicas of the attached disks, and connects to each.
func (s *session) openStreams(ctx context.Context, request openRequest) (err error) {
	s.began, s.bytesSent = time.Now(), 0
	request.VMID, request.Disks = s.id, s.link.diskSpecs()
	if s.response, err = s.Service.call[openResponse](ctx, s.job.Target, openPath, request); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	s.streams = map[string]io.ReadWriteCloser{}
	for _, d := range s.link.attached {
		query := url.Values{"vmid": {s.id.String()}, "token": {s.response.Token}, "disk": {d.Disk}}
		stream, err := peer.Upgrade(ctx, s.Peers, s.job.Target, streamPath, query)
		if err != nil {
			return err
		}
		s.streams[d.Disk] = stream
	}
	return nil
}

func errOffline(node string) error {
	return model.Errorf(model.ErrUnavailable, "node %s is offline", node)
}

func errStarting(node string) error {
	return model.Errorf(model.ErrUnavailable, "the agent of node %s is starting", node)
}

// clearOutdatedError removes the error that the target is offline from the job record of a guest of this node, once the
// target is back. The next attempt may have to wait for an operation, or never come.
func (s *Service) clearOutdatedError(ctx context.Context, id model.VMID) {
	outdated := func(r replica.Record) bool {
		return r.Error != "" && r.Error == errOffline(r.Target).Error() && s.Online(r.Target)
	}
	if job, exists := s.job(id); exists && outdated(s.cachedRecord(id)) {
		_ = s.commit(ctx, id, job, func(r replica.Record) (replica.Record, error) { // the next reconcile retries
			if !outdated(r) {
				return r, errJobChanged
			}
			r.Error = ""
			return r, nil
		})
	}
}

// call sends a request to node. It has no timeout, because the response depends on that node's storage, but fails when
// the node goes offline.
func (s *Service) call[T any](ctx context.Context, node, path string, request any) (response T, err error) {
	if !s.Online(node) {
		return response, errOffline(node)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, reconcileInterval) {
			if !s.Online(node) {
				cancel(errOffline(node))
			}
		}
	}()
	response, err = s.Peers.Call[T](ctx, node, path, request)
	switch {
	case err == nil:
		return response, nil
	// an agent serves peer requests only after its startup
	case strings.HasPrefix(err.Error(), "node "+node+" returned 501 "):
		return response, errStarting(node)
	}
	return response, cmp.Or(context.Cause(ctx), err)
}
