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
			s.failures = 1 // its agent may not be ready yet, and the next wait must be short
			return
		}
	}
}

// connect is [replica.Connect].
func (s *session) connect(ctx context.Context) error {
	s.awaitRetry(ctx)
	_ = s.resume(ctx, s.link.guest) // it is retried
	if s.unfit != nil {
		return s.unfit
	}
	if err := s.refuseWriters(s.id, s.volumes); err != nil {
		return err
	}
	if stopped := s.link.guest.stopped(); stopped != nil {
		if err := s.openDisks(ctx, stopped); err != nil {
			return err
		}
	}
	for !s.link.has(s.volumes) {
		err := s.locked(s.id, func() error { return s.attach(ctx, s.link, s.volumes, s.keys) })
		if err == nil {
			break
		}
		if !wait.Sleep(ctx, poll) || !errors.Is(err, errLocked) {
			return err
		}
	}
	return s.openStreams(ctx, openRequest{})
}

// rejoin is [replica.Rejoin]. It waits for a restarting agent as long as a write waits for an unresponsive replica.
// Without quorum, the writes of a running guest could not be released anyway, so that time does not count.
func (s *session) rejoin(ctx context.Context) error {
	request := openRequest{Rejoin: true, Unflushed: !s.starting && !s.link.unwritten}
	for end := time.Now().Add(s.Timeout); ; wait.Sleep(ctx, poll) {
		// if it is unreadable, keep waiting
		live, _ := storecache.Get[model.Live](s.Cache.Snapshot(), model.LivePrefix+s.job.Target)
		switch {
		case !replica.Current(s.cached(s.id), s.Node):
			return errChanged
		case live.Value.Fenced || live.Value.Left:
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

// recheck is [replica.Recheck].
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
	s.began, s.sent = time.Now(), 0
	request.VMID, request.Disks = s.id, s.link.wanted()
	if s.response, err = s.Service.call[opened](ctx, s.job.Target, openPath, request); err != nil {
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

// clearOutdatedError removes the error that the target is offline from the record of a guest of this node, once the
// target is back. The next attempt may have to wait for an operation, or never come.
func (s *Service) clearOutdatedError(ctx context.Context, id model.VMID) {
	outdated := func(r replica.Record) bool {
		return r.Error != "" && r.Error == errOffline(r.Target).Error() && s.Online(r.Target)
	}
	if job, exists := s.job(id); exists && outdated(s.cached(id)) {
		_ = s.commit(ctx, id, job, func(r replica.Record) (replica.Record, error) { // it is retried
			if !outdated(r) {
				return r, errChanged
			}
			r.Error = ""
			return r, nil
		})
	}
}

// call makes a request that may take as long as the target's storage does. It ends when that node goes offline.
func (s *Service) call[T any](ctx context.Context, node, path string, request any) (response T, err error) {
	if !s.Online(node) {
		return response, errOffline(node)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for wait.Sleep(ctx, interval) {
			if !s.Online(node) {
				cancel(errOffline(node))
			}
		}
	}()
	response, err = s.Peers.Call[T](ctx, node, path, request)
	switch {
	case err == nil:
		return response, nil
	case strings.HasPrefix(err.Error(), "node "+node+" returned 501 "): // it serves peers only when it has started
		return response, errStarting(node)
	}
	return response, cmp.Or(context.Cause(ctx), err)
}
