package vzdump

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/host/wait"
)

func noop() {}

// storeInMode backs up the guest, after shutting it down in stop mode. A VM is started again paused, captured before
// its first instruction and resumed, so it is down only for a restart. A container is down until the backup is
// complete.
func (b *guestBackup) storeInMode(ctx context.Context) (backup.Result, error) {
	p := b.Processes.Get(b.id)
	if p == nil || b.opts.Mode != vzdump.Stop {
		return b.store(ctx, noop)
	}
	if err := b.checkRestartable(ctx, p); err != nil {
		return backup.Result{}, err
	}
	if err := b.restarts().Of(b.id).Put(phaseStopping); err != nil {
		return backup.Result{}, err
	}
	defer func() {
		// if the agent (the per-node daemon) is stopping, the restart record stays, and the restarted agent starts the
		// guest
		if b.task.Stopping().Err() == nil {
			b.clearRestart(b.id)
		}
	}()
	unhideFromHA := b.hideFromHA(ctx)
	defer unhideFromHA()
	if err := b.shutDown(ctx, p); err != nil {
		return backup.Result{}, err
	}
	if b.conf.Kind() == model.CT || ctx.Err() != nil {
		defer b.restart(ctx, false)
		return b.store(ctx, noop)
	}
	b.restart(ctx, true)
	unhideFromHA()
	resume := sync.OnceFunc(func() { b.resume(ctx) })
	defer resume()
	return b.store(ctx, resume)
}

func (b *guestBackup) checkRestartable(ctx context.Context, p *guest.Process) error {
	if p.Paused(ctx) {
		return model.Errorf(model.ErrBusy, "a paused guest cannot shut down; resume it, or use the mode snapshot")
	}
	if err := b.Starter.Startable(ctx, b.id); err != nil {
		return fmt.Errorf("the guest was left running because it would fail to start again: %w", err)
	}
	return b.hook(ctx, "pre-stop")
}

// hideFromHA keeps HA from mistaking the shutdown for a crash until done is called. HA cannot interrupt the backup
// meanwhile, so the backup cancels itself when the HA manager wants to stop, migrate or relocate the guest.
func (b *guestBackup) hideFromHA(ctx context.Context) (done func()) {
	const checkEvery = time.Second
	unhide := b.Tasks.Locks.Restarting(b.id)
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for wait.Sleep(ctx, checkEvery) {
			if b.HAStatus(b.id).Leaving {
				b.Tasks.Locks.Cancel(b.id, "HA")
			}
		}
	})
	return sync.OnceFunc(func() {
		cancel()
		wg.Wait()
		unhide()
	})
}

// leftToHA reports whether the backup was interrupted, and HA decides whether and where the guest starts.
func (b *guestBackup) leftToHA(ctx context.Context) bool {
	var interrupted *guest.InterruptedError
	return errors.As(context.Cause(ctx), &interrupted) && b.HAStatus(b.id).Managed
}

// cancelGrace is how long a cancelled backup still waits for the shutdown that it has requested. It is shorter than the
// 30 seconds for which an interrupting operation waits for the guest's lock.
const cancelGrace = 20 * time.Second

// shutDown shuts the guest down. If the backup is cancelled, it waits for cancelGrace more, so that a guest that is
// already shutting down can be started again.
func (b *guestBackup) shutDown(ctx context.Context, p *guest.Process) error {
	shutdownCtx, cancel := context.WithCancel(b.task.Stopping())
	defer cancel()
	b.logf("shutting down the guest, which may take up to %s (stopwait)", b.opts.StopWait)
	b.Hooks.PreStop(ctx, b.id, b.logf)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	defer context.AfterFunc(ctx, func() {
		if !b.leftToHA(ctx) {
			b.logf("waiting up to %s for the shutdown, to start the guest again", cancelGrace)
			wait.Sleep(shutdownCtx, cancelGrace)
		}
		cancel()
	})()
	if err := p.Shutdown(shutdownCtx, b.opts.StopWait); err != nil {
		b.logf("WARN: if the guest still shuts down, start it with `%s start %s`", b.conf.Kind().Command(), b.id)
		return fmt.Errorf("%w; use the mode snapshot, or raise stopwait", err)
	}
	// without this update, a restarted agent would shut down and restart the guest once more
	if err := b.restarts().Of(b.id).Put(phaseStarting); err != nil {
		b.Log.Warn("cannot update the record of a restart", "vmid", b.id, "err", err)
	}
	return p.WaitCleaned(b.task.Stopping())
}

// restart starts the guest, also after the backup has failed or was cancelled. It leaves that to HA if HA has
// interrupted the backup.
func (b *guestBackup) restart(ctx context.Context, paused bool) {
	if b.leftToHA(ctx) || b.task.Stopping().Err() != nil {
		return
	}
	ctx = context.WithoutCancel(ctx)
	b.hookOrWarn(ctx, "pre-restart")
	b.logf("starting the guest")
	start := func() error { return b.Starter.Start(ctx, lifecycle.Request{ID: b.id, Paused: paused, Log: b.logf}) }
	err := start()
	for stopping := b.task.Stopping(); errors.Is(err, model.ErrNoQuorum) && stopping.Err() == nil; err = start() {
		wait.Sleep(stopping, retryEvery)
	}
	if err != nil {
		b.restartErr = fmt.Errorf("the guest shut down but failed to start: %w", err)
	} else if !paused {
		b.hookOrWarn(ctx, "post-restart")
	}
}

func (b *guestBackup) resume(ctx context.Context) {
	p := b.Processes.Get(b.id)
	if p == nil {
		return
	}
	if err := resume(ctx, p); err != nil {
		b.restartErr = fmt.Errorf("the guest is still paused: %w; run `sauh vm resume %s`", err, b.id)
		return
	}
	b.clearRestart(b.id)
	b.logf("the guest is running again")
	b.hookOrWarn(ctx, "post-restart")
}

func resume(ctx context.Context, p *guest.Process) error {
	control, err := p.Control()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	return control.Resume(ctx)
}
