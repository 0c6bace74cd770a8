package vzdump

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/lifecycle"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

func nothing(context.Context) error { return nil }

// inMode stores the guest, after shutting it down if the mode asks for that. A VM is started again paused, captured
// before its first instruction and resumed, so it is down only for a restart. A container is down until the backup is
// complete.
func (b *guestBackup) inMode(ctx context.Context) (backup.Result, error) {
	p := b.Processes.Get(b.id)
	if p == nil || b.o.Mode != vzdump.Stop {
		return b.store(ctx, nothing)
	}
	restarted := sync.OnceFunc(b.Tasks.Locks.Restarting(b.id))
	defer restarted()
	if err := b.shutDown(ctx, p); err != nil {
		return backup.Result{}, err
	}
	if b.conf.Kind() == model.CT {
		res, err := b.store(ctx, nothing)
		return res, b.afterRestart(err, b.restart(ctx, false))
	}
	if err := b.restart(ctx, true); err != nil {
		restarted()
		b.logf("WARN: %v", err)
		return b.store(ctx, nothing)
	}
	restarted()
	resume := sync.OnceValue(func() error { return b.resume(ctx) })
	res, err := b.store(ctx, func(context.Context) error { return resume() })
	if err != nil {
		_ = resume() // also if the capture failed; the first error matters
	}
	return res, err
}

// afterRestart keeps a complete backup, even if the guest did not start again.
func (b *guestBackup) afterRestart(backupErr, restartErr error) error {
	if backupErr == nil && restartErr != nil {
		b.logf("WARN: %v", restartErr)
		return nil
	}
	return errors.Join(backupErr, restartErr)
}

func (b *guestBackup) shutDown(ctx context.Context, p *guest.Process) error {
	if p.Paused(ctx) {
		return model.Errorf(model.ErrBusy, "a paused guest cannot shut down; resume it, or use the mode snapshot")
	}
	if err := b.Starter.Startable(ctx, b.id); err != nil {
		return fmt.Errorf("the guest was left running because it would fail to start again: %w", err)
	}
	if err := b.hook(ctx, "pre-stop"); err != nil {
		return err
	}
	b.logf("shutting down the guest")
	b.Hooks.PreStop(ctx, b.id, b.logf)
	if err := p.Shutdown(ctx, b.o.StopWait); err != nil {
		return fmt.Errorf("%w; use the mode snapshot, or raise stopwait", err)
	}
	cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	if err := p.WaitCleaned(cleanup); err != nil {
		return fmt.Errorf("the guest shut down and was not started again: %w", err)
	}
	return nil
}

// restart starts the guest, also after the user has cancelled the task. It leaves that to HA or to the node's shutdown
// if they have interrupted the backup.
func (b *guestBackup) restart(ctx context.Context, paused bool) error {
	var interrupted *guest.InterruptedError
	if errors.As(context.Cause(ctx), &interrupted) {
		return nil
	}
	ctx = context.WithoutCancel(ctx)
	b.hookOrWarn(ctx, "pre-restart")
	b.logf("starting the guest")
	if err := b.Starter.Start(ctx, lifecycle.Request{ID: b.id, Paused: paused, Log: b.logf}); err != nil {
		return fmt.Errorf("the guest shut down but failed to start: %w", err)
	}
	if !paused {
		b.hookOrWarn(ctx, "post-restart")
	}
	return nil
}

func (b *guestBackup) resume(ctx context.Context) error {
	p := b.Processes.Get(b.id)
	if p == nil {
		return nil
	}
	control, err := p.Control()
	if err == nil {
		cleanup, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
		defer cancel()
		err = control.Resume(cleanup)
	}
	if err != nil {
		return fmt.Errorf("resume the guest: %w; run `sauh vm resume %s`", err, b.id)
	}
	b.logf("the guest is running again")
	b.hookOrWarn(ctx, "post-restart")
	return nil
}
