package lifecycle

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// restartPause is the time between attempts to start a guest whose storage is still recovering.
const restartPause = 10 * time.Second

// RestartForDisks starts a task that kills and restarts a guest whose process has permanently lost its disks.
func (o *Power) RestartForDisks(ctx context.Context, id model.VMID, p *guest.Process, why string) error {
	if !o.Quorate() {
		return state.WriteError("restart the guest", store.ErrNoQuorum)
	}
	if err := o.Tasks.Interrupt(ctx, id, "restart after the loss of its disks"); err != nil {
		return err
	}
	if err := o.checkRestartable(id, p); err != nil {
		return err
	}
	_, err := o.Tasks.Start(ctx, o.Files.Kind(id).TaskType("start"), id, "start", func(
		ctx context.Context, t *task.Task,
	) error {
		if o.Processes.Get(id) != p {
			return nil
		}
		if err := o.checkRestartable(id, p); err != nil { // again, now that the task holds the guest's lock
			return err
		}
		t.Logf("%s; restarting the guest (equivalent to a power loss)", why)
		stop := p.Kill
		if o.Files.Kind(id) == model.CT {
			stop = p.StopNow // flushes the volumes that still work
		}
		if err := stop(ctx); err != nil {
			return err
		}
		if err := p.WaitCleaned(ctx); err != nil {
			return err
		}
		switch requested, managed := o.Resources.States()[id]; {
		case !managed || requested == pveconf.HAIgnored:
		case requested != pveconf.HAStarted:
			t.Logf("the guest stays off because its requested HA state is %s", requested)
			return nil
		case o.HAArmed():
			t.Logf("HA will start the guest")
			return nil
		}
		return retryStart(ctx, t.Logf, func() error { return o.Starter.Start(ctx, Request{ID: id, Log: t.Logf}) })
	})
	return err
}

// checkRestartable refuses a guest that another operation depends on.
func (o *Power) checkRestartable(id model.VMID, p *guest.Process) error {
	file, err := o.Files.Own(id)
	if err != nil {
		return err
	}
	if err := checkNotLocked(file.Config, api.PowerRequest{}); err != nil {
		return err
	}
	return guest.CheckNotMigrating(o.Files, id, p)
}

// retryStart repeats a start that fails for a transient reason, up to maxStarts attempts.
func retryStart(ctx context.Context, logf guest.Logf, start func() error) error {
	for attempt := 1; ; attempt++ {
		err := start()
		if !isTransient(err) || attempt == maxStarts {
			return err
		}
		logf("%v; retrying", err)
		if !wait.Sleep(ctx, restartPause) {
			return err
		}
	}
}
