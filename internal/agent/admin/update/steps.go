package update

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/host/wait"
)

var (
	// errNotRunningHere means that the attempt has ended, or that it is no longer this node's turn.
	errNotRunningHere = errors.New("the update is no longer running on this node")
	// errRebooting ends the task, but not the step.
	errRebooting = errors.New("rebooting")
)

// Run does this node's part of every update until ctx is done, and watches the node whose turn it is.
func (s *Service) Run(ctx context.Context) {
	changed, stop := s.d.Cache.Subscribe(rollout.Key)
	defer stop()
	var outage struct {
		attempt, node string
		since         time.Time
	}
	rebootingAttempt := ""
	for ctx.Err() == nil {
		u := s.LastUpdate()
		var err error
		if n := u.Current(); u.State == rollout.Running {
			unavailable := !s.d.Online(n.Node)
			if n.Node == s.d.Node {
				unavailable = rebootingAttempt == u.Attempt
			}
			if !unavailable || outage.attempt != u.Attempt || outage.node != n.Node || !s.d.Online(s.d.Node) {
				outage.attempt, outage.node, outage.since = u.Attempt, n.Node, time.Now()
			}
			switch limit := s.d.Timing.OfflineTimeout(n.Step); {
			// cancel the reboot, which could otherwise happen at any later time
			case time.Since(outage.since) > limit && n.Node == s.d.Node:
				if err = s.d.Machine.CancelReboot(ctx); err == nil {
					err = s.failIfUnchanged(ctx, u,
						fmt.Sprintf("the node has not shut down within %v; see its task nodereboot", limit))
				}
			case time.Since(outage.since) > limit:
				err = s.failIfUnchanged(ctx, u,
					fmt.Sprintf("the node has not come back within %v; check its console", limit))
			case n.Node == s.d.Node && !unavailable && s.d.Online(s.d.Node):
				if err = s.work(ctx, u); errors.Is(err, errRebooting) {
					rebootingAttempt, outage.since, err = u.Attempt, time.Now(), nil
				}
			}
		} else if u.Noout {
			err = s.clearNoout(ctx)
		}
		if err != nil {
			s.d.Log.Debug("cluster update not advanced", "err", err)
		}
		var tick <-chan time.Time
		if u.State == rollout.Running || u.Noout {
			tick = time.After(s.d.Timing.Poll)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-tick:
		}
	}
}

// failIfUnchanged marks the update as failed, unless it has advanced since the caller read it as seen.
func (s *Service) failIfUnchanged(ctx context.Context, seen rollout.Update, why string) error {
	_, err := s.edit(ctx, func(u *rollout.Update) error {
		if u.State != rollout.Running || u.Attempt != seen.Attempt || u.Current().Node != seen.Current().Node ||
			u.Current().Step != seen.Current().Step {
			return errNotRunningHere
		}
		u.Fail(why)
		return nil
	})
	return err
}

// clearNoout clears the noout flag. It also runs after a failed update: a node may stay down, and Ceph must then
// restore its replicas.
func (s *Service) clearNoout(ctx context.Context) error {
	if err := s.d.Noout.SetNoout(ctx, false); err != nil {
		return err
	}
	_, err := s.edit(ctx, func(u *rollout.Update) error {
		u.Noout = u.Noout && u.State == rollout.Running
		return nil
	})
	return err
}

// worker carries out this node's steps.
type worker struct {
	*Service
	attempt string
	logf    Logf
	// update and node are the record as this worker last wrote it.
	update rollout.Update
	node   rollout.NodeUpdate
}

// work runs the steps as a task, and returns when that has ended.
func (s *Service) work(ctx context.Context, u rollout.Update) (result error) {
	upid, err := s.d.Tasks.Start(api.WithUser(ctx, u.User), "clusterupdate", s.d.Node, func(
		taskCtx context.Context, t *task.Task,
	) error {
		taskCtx, cancel := context.WithCancel(taskCtx)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		w := &worker{Service: s, attempt: u.Attempt, logf: t.Logf}
		switch result = w.run(taskCtx, t.UPID()); {
		case result == nil, errors.Is(result, errNotRunningHere), errors.Is(result, errRebooting):
			return nil
		case ctx.Err() != nil || t.Stopping().Err() != nil:
			t.Logf("the agent is stopping; the update continues in a new task when it has started")
			return nil
		case taskCtx.Err() != nil:
			result = errors.New("its task was stopped")
		}
		// fails only if the update is over or the agent is stopping
		_ = w.record(ctx, func(u *rollout.Update, _ *rollout.NodeUpdate) { u.Fail(result.Error()) })
		return result
	})
	if err == nil {
		_ = s.d.Tasks.Wait(context.WithoutCancel(ctx), upid) // the task has stored its error in result
		return result
	}
	return err
}

// record changes this node's progress, waiting for quorum if necessary. It returns errNotRunningHere or the error of
// ctx.
func (w *worker) record(ctx context.Context, f func(*rollout.Update, *rollout.NodeUpdate)) error {
	for ; ctx.Err() == nil; wait.Sleep(ctx, w.d.Timing.Poll) {
		var node *rollout.NodeUpdate
		u, err := w.edit(ctx, func(u *rollout.Update) error {
			if node = u.Current(); u.State != rollout.Running || u.Attempt != w.attempt || node.Node != w.d.Node {
				return errNotRunningHere
			}
			f(u, node)
			return nil
		})
		if err == nil {
			if w.update, w.node = u, *node; u.State != rollout.Running {
				return errNotRunningHere
			}
		}
		if err == nil || errors.Is(err, errNotRunningHere) {
			return err
		}
	}
	return ctx.Err()
}

func (w *worker) run(ctx context.Context, upid string) error {
	err := w.record(ctx, func(u *rollout.Update, n *rollout.NodeUpdate) {
		switch n.UPID = upid; {
		case n.BootID == "" || n.BootID == w.d.BootID:
		case n.Step == rollout.Reboot:
			n.Rebooted = true
			u.Advance(rollout.Verify)
		default:
			u.Fail("the node has restarted unexpectedly")
		}
		n.BootID = w.d.BootID
	})
	if errors.Is(err, errNotRunningHere) && w.update.State == rollout.Failed {
		return errors.New(w.update.Error)
	}
	steps := map[string]func(context.Context) (next string, err error){
		rollout.Pending: w.begin, rollout.Download: w.download, rollout.Drain: w.drain, rollout.Upgrade: w.upgrade,
		rollout.Reboot: w.reboot, rollout.Verify: w.verify, rollout.Return: w.returnGuests,
	}
	for err == nil && w.node.Step != rollout.Done {
		step, next := steps[w.node.Step], ""
		if step == nil {
			return errors.New("this release does not know the step; cancel the update")
		}
		w.logf("step: %s", w.node.Step)
		if next, err = step(ctx); err == nil {
			err = w.record(ctx, func(u *rollout.Update, _ *rollout.NodeUpdate) { u.Advance(next) })
		}
	}
	return err
}

func (w *worker) begin(context.Context) (string, error) {
	if w.update.RebootOnly {
		return rollout.Drain, nil
	}
	return rollout.Download, nil
}

func (w *worker) download(ctx context.Context) (string, error) {
	if err := w.d.Machine.Apt(ctx, w.attempt+"-download", false, w.logf); err != nil {
		return "", err
	}
	plan, err := w.d.Machine.Inspect(ctx, w.d.Node, true)
	if err != nil {
		return "", err
	}
	if !plan.Needed(w.update.UpdateOptions) {
		w.logf("this node is up to date")
		return rollout.Done, nil
	}
	return rollout.Drain, w.record(ctx, func(_ *rollout.Update, n *rollout.NodeUpdate) {
		n.Packages = len(plan.Packages)
	})
}

func (w *worker) drain(ctx context.Context) (string, error) {
	if w.update.RebootOnly {
		return rollout.Reboot, w.vacate(ctx)
	}
	return rollout.Upgrade, w.vacate(ctx)
}

// vacate drains this node. It returns when the cluster is healthy without the node, and the only guests left are those
// that may be shut down.
func (w *worker) vacate(ctx context.Context) error {
	hasUnapprovedGuests := func() bool {
		guests, _ := w.d.Machine.Running()
		return slices.ContainsFunc(guests, func(id model.VMID) bool { return !slices.Contains(w.node.Staying, id) })
	}
	for {
		if err := w.awaitHealth(ctx); err != nil {
			return err
		}
		guests, maintenance := w.d.Machine.Running()
		if w.node.Drained && maintenance && !hasUnapprovedGuests() {
			return nil
		}
		for _, id := range w.d.Machine.Relocated() {
			if !slices.Contains(w.node.Staying, id) {
				return fmt.Errorf("VM %s cannot migrate, so HA would restart it; stop it, or resume with --shutdown",
					id)
			}
		}
		err := w.record(ctx, func(u *rollout.Update, n *rollout.NodeUpdate) {
			switch {
			case !n.Drained && u.Canceling:
				u.State = rollout.Canceled
			case !n.Drained:
				n.Drained, n.Maintenance = true, maintenance
			}
			n.Guests = rollout.Union(n.Guests, guests)
		})
		if err != nil {
			return err
		}
		w.logf("draining the node, which runs %d guests", len(guests))
		err = w.d.Machine.Drain(ctx)
		// The only expected error is that guests remain, and only if the user has allowed all of them to be shut down
		// (Staying).
		if _, maintenance = w.d.Machine.Running(); err != nil &&
			(!errors.Is(err, errGuestsRemain) || !maintenance || hasUnapprovedGuests()) {
			return err
		}
	}
}

// awaitHealth blocks until this node can be taken out of service.
func (w *worker) awaitHealth(ctx context.Context) error {
	for began := time.Now(); ; wait.Sleep(ctx, w.d.Timing.Poll) {
		why := w.d.Machine.Obstacle(ctx, true)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if why != "" && why != w.node.Waiting {
			w.logf("waiting: %s", why)
		}
		// the write also confirms that it is still this node's turn
		if why == "" || why != w.node.Waiting || w.LastUpdate().Canceling {
			err := w.record(ctx, func(u *rollout.Update, n *rollout.NodeUpdate) {
				if n.Waiting = why; u.Canceling && why != "" {
					u.State, n.Waiting = rollout.Canceled, ""
				}
			})
			if err != nil || why == "" {
				return err
			}
		}
		if time.Since(began) > w.d.Timing.HealthTimeout {
			return fmt.Errorf("after %v, still %s", w.d.Timing.HealthTimeout, why)
		}
	}
}

func (w *worker) upgrade(ctx context.Context) (string, error) {
	// If APT has restarted the agent, skip the health check and only wait for the running job: APT may be waiting for
	// this node's services.
	job := w.attempt + "-install"
	if w.node.Job != job {
		if err := w.vacate(ctx); err != nil {
			return "", err
		}
		if err := w.record(ctx, func(_ *rollout.Update, n *rollout.NodeUpdate) { n.Job = job }); err != nil {
			return "", err
		}
	}
	if err := w.d.Machine.Apt(ctx, job, true, w.logf); err != nil {
		return "", err
	}
	plan, err := w.d.Machine.Inspect(ctx, w.d.Node, false)
	if err != nil || plan.Reboot == "" {
		return rollout.Verify, err
	}
	w.logf("the node needs a reboot: %s", plan.Reboot)
	return rollout.Reboot, nil
}

func (w *worker) reboot(ctx context.Context) (string, error) {
	if err := w.vacate(ctx); err != nil {
		return "", err
	}
	needed, err := w.d.Noout.NeedsNoout(ctx)
	if err == nil && needed {
		if err = w.record(ctx, func(u *rollout.Update, _ *rollout.NodeUpdate) { u.Noout = true }); err == nil {
			w.logf("setting Ceph's flag noout until the update ends")
			err = w.d.Noout.SetNoout(ctx, true)
		}
	}
	if err == nil {
		err = w.vacate(ctx) // check again, because Ceph may have been slow to respond
	}
	if err == nil {
		err = w.d.Machine.Reboot(ctx)
	}
	if err != nil {
		return "", err
	}
	w.logf("rebooting; the update continues in a new task")
	return "", errRebooting
}

func (w *worker) verify(ctx context.Context) (string, error) {
	// restart the guests that the reboot shut down, without waiting for Ceph to catch up
	if n := w.node; n.Rebooted && len(n.Staying) > 0 {
		n.Maintenance = true
		if err := w.d.Machine.Return(ctx, n, w.logf); err != nil {
			w.logf("%v; the step %s tries again", err, rollout.Return)
		}
	}
	return rollout.Return, w.awaitHealth(ctx)
}

func (w *worker) returnGuests(ctx context.Context) (string, error) {
	return rollout.Done, w.d.Machine.Return(ctx, w.node, w.logf)
}
