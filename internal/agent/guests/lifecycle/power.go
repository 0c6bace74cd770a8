package lifecycle

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// PowerDeps are the dependencies of [Power].
type PowerDeps struct {
	Node      string
	Paths     nodeconfig.Paths
	BootID    string
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Quorate   func() bool
	Files     state.Guests
	Resources *guest.Resources
	Storages  *storages.Service
	Processes *guest.Table
	Tasks     guest.Tasks
	Hooks     *guest.Hooks
	Starter   *Starter
	// AwaitsManager reports whether only the HA manager may decide to start the guest.
	AwaitsManager func(model.VMID) bool
	HAArmed       func() bool
}

// Power starts, stops, resets and pauses this node's guests. Each operation holds the guest's lock, most as a task.
type Power struct{ PowerDeps }

// NewPower returns a new [Power].
func NewPower(d PowerDeps) *Power {
	return &Power{PowerDeps: d}
}

var _ api.Power = (*Power)(nil)

// overruleTimeout is how long a cancelled shutdown task has to release the guest's lock.
const overruleTimeout = 10 * time.Second

// Start implements api.Power.
func (o *Power) Start(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if err := o.Files.CheckWritable(id, o.Quorate()); err != nil {
		return "", err
	}
	kind := o.Files.Kind(id)
	if p := o.Processes.Get(id); p != nil {
		return "", model.Errorf(model.ErrBusy, "%s %s already running", kind.Noun(), id)
	}
	if err := o.Resources.CheckNotFrozen(o.Node, id); err != nil {
		return "", err
	}
	if o.Resources.IsManaged(id) && o.HAArmed() {
		if err := o.Resources.CheckNotFailed(ctx, id); err != nil {
			return "", err
		}
	}
	return o.Tasks.Start(ctx, kind.TaskType("start"), id, "start", func(ctx context.Context, t *task.Task) error {
		for _, from := range []pveconf.HAState{pveconf.HAStopped, pveconf.HADisabled} {
			if err := o.Resources.RequestState(ctx, id, from, pveconf.HAStarted); err != nil {
				return err
			}
		}
		if !o.AwaitsManager(id) {
			return o.Starter.Start(ctx, Request{ID: id, SkipLock: r.SkipLock, Debug: r.Debug, Log: t.Logf})
		}
		t.Logf("NOTE: HA will start the guest, but rules or limits may delay the start or select another node; "+
			"see 'sauh ha explain %s'", kind.SID(id))
		return nil
	})
}

// Stop implements api.Power.
func (o *Power) Stop(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if r.Overrule {
		if err := o.cancelShutdowns(ctx, id); err != nil {
			return "", err
		}
	}
	return o.runStop(ctx, "stop", id, r, func(ctx context.Context, p *guest.Process, _ *task.Task) error {
		return p.Stop(ctx, cmp.Or(r.Timeout, guest.QuitTimeout))
	})
}

// cancelShutdowns cancels the guest's running shutdown tasks and waits for them.
func (o *Power) cancelShutdowns(ctx context.Context, id model.VMID) error {
	ctx, cancel := context.WithTimeout(ctx, overruleTimeout)
	defer cancel()
	all, err := o.Tasks.List.ListTasks(ctx)
	if err != nil {
		return err
	}
	kind := o.Files.Kind(id)
	shutdowns := []string{kind.TaskType("shutdown"), kind.TaskType("reboot"), "hastop"}
	for _, t := range all {
		if t.End != 0 || t.ID != id.String() || !slices.Contains(shutdowns, t.Type) {
			continue
		}
		if err := o.Tasks.List.CancelTask(ctx, t.UPID); err != nil {
			return err
		}
		_ = o.Tasks.List.Wait(ctx, t.UPID) // the result is irrelevant; after a timeout, the guest is still locked
	}
	return nil
}

// Shutdown implements api.Power.
func (o *Power) Shutdown(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	// without quorum, the guard (the node's self-fencing daemon) freezes an HA-managed guest, so it could not react to
	// a shutdown request
	if o.Resources.States()[id] == pveconf.HAStarted && !o.Quorate() {
		return "", state.WriteError("request that "+o.Files.Kind(id).SID(id)+" be stopped", store.ErrNoQuorum)
	}
	p := o.Processes.Get(id)
	if p != nil && p.Paused(ctx) {
		if !r.Force {
			return "", model.Errorf(model.ErrBusy,
				"%s is paused - cannot shutdown; resume it with `%s resume %s`, or stop it with `%[2]s stop %[3]s`",
				o.Files.Kind(id).Noun(), o.Files.Kind(id).Command(), id)
		}
		return o.Stop(ctx, id, api.PowerRequest{SkipLock: r.SkipLock})
	}
	timeout := o.shutdownTimeout(id, r.Timeout, guest.ShutdownTimeout)
	return o.runStop(ctx, "shutdown", id, r, func(ctx context.Context, p *guest.Process, t *task.Task) error {
		err := p.Shutdown(ctx, timeout)
		if err != nil && r.Force && ctx.Err() == nil {
			t.Logf("%v; stopping the guest", err)
			return p.StopNow(ctx)
		}
		return err
	})
}

// shutdownTimeout returns the time that a guest has to shut down: the requested one, else that of its startup option,
// else fallback.
func (o *Power) shutdownTimeout(id model.VMID, requested, fallback time.Duration) time.Duration {
	if requested > 0 {
		return requested
	}
	if f, err := o.Files.Own(id); err == nil {
		if s, ok := f.Config.Startup(); ok && s.DownSeconds > 0 {
			return time.Duration(s.DownSeconds) * time.Second
		}
	}
	return fallback
}

// Reboot implements api.Power. The guest's lock is held from the shutdown to the start, so that HA sees no crash in
// between.
func (o *Power) Reboot(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	// check before the shutdown, because the start needs quorum
	if err := o.Files.CheckWritable(id, o.Quorate()); err != nil {
		return "", err
	}
	p, err := o.runningProcess(id, r)
	if err != nil {
		return "", err
	}
	if p.Paused(ctx) {
		return "", model.Errorf(model.ErrBusy, "%s is paused - cannot shutdown; resume it with `%s resume %s`",
			o.Files.Kind(id).Noun(), o.Files.Kind(id).Command(), id)
	}
	if err := o.Starter.Startable(ctx, id); err != nil {
		return "", fmt.Errorf("the guest was left running because it would fail to start again: %w", err)
	}
	timeout := o.shutdownTimeout(id, r.Timeout, guest.ShutdownTimeout)
	return o.Tasks.Start(ctx, o.Files.Kind(id).TaskType("reboot"), id, "reboot", func(
		ctx context.Context, t *task.Task,
	) error {
		o.Hooks.PreStop(ctx, id, t.Logf)
		if err := p.Shutdown(ctx, timeout); err != nil {
			return err
		}
		if err := p.WaitCleaned(ctx); err != nil {
			return err
		}
		t.Logf("the guest has shut down; starting it")
		_, managed := o.Resources.States()[id]
		if err := o.Starter.Start(ctx, Request{ID: id, HAOnly: managed, Log: t.Logf}); err != nil {
			return fmt.Errorf("the guest shut down but failed to start: %w", err)
		}
		return nil
	})
}

// runningProcess returns the process of a local guest, or an error if the guest is not running or may not be changed
// now.
func (o *Power) runningProcess(id model.VMID, r api.PowerRequest) (*guest.Process, error) {
	f, err := o.Files.Own(id)
	if err != nil {
		return nil, err
	}
	if err := o.Processes.Unknown(id); err != nil {
		return nil, err
	}
	p := o.Processes.Get(id)
	if p == nil {
		return nil, model.Errorf(model.ErrBusy, "%s %s not running", f.Kind().Noun(), id)
	}
	if err := checkNotLocked(f.Config, r); err != nil {
		return nil, err
	}
	return p, o.Resources.CheckNotFrozen(o.Node, id)
}

func checkNotLocked(conf *pveconf.Guest, r api.PowerRequest) error {
	if lock := conf.Lock(); lock != "" && !r.SkipLock {
		return model.Errorf(model.ErrBusy, "%s is locked (%s)", conf.Kind().Noun(), lock)
	}
	return nil
}

// control runs a reset, pause or resume of a running guest as a task.
func (o *Power) control(
	ctx context.Context, id model.VMID, what string, r api.PowerRequest, f func(
		context.Context, *guest.Process, guest.Controller,
	) error,
) (string, error) {
	p, err := o.runningProcess(id, r)
	if err != nil {
		return "", err
	}
	c, err := p.Control()
	if err != nil {
		return "", err
	}
	return o.Tasks.Start(ctx, o.Files.Kind(id).TaskType(what), id, what, func(
		ctx context.Context, _ *task.Task,
	) error {
		return f(ctx, p, c)
	})
}

// Reset implements api.Power.
func (o *Power) Reset(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	return o.control(ctx, id, "reset", r, func(
		ctx context.Context, _ *guest.Process, c guest.Controller,
	) error {
		return c.Reset(ctx)
	})
}

// Suspend implements api.Power. HA still counts the guest as running: its process exists, and missed pings are ignored.
func (o *Power) Suspend(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	return o.control(ctx, id, "suspend", r, func(
		ctx context.Context, _ *guest.Process, c guest.Controller,
	) error {
		return c.Pause(ctx)
	})
}

// Resume implements api.Power.
func (o *Power) Resume(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if f, err := o.Files.Own(id); err == nil && f.Config.Lock() == pveconf.LockSuspended {
		return o.Start(ctx, id, r)
	}
	return o.control(ctx, id, "resume", r, func(ctx context.Context, p *guest.Process, c guest.Controller) error {
		if err := guest.CheckNotMigrating(o.Files, id, p); err != nil {
			return err
		}
		return c.Resume(ctx)
	})
}

// runStop runs f, which stops a running guest, as a task. It first sets an HA resource's requested state to stopped.
// Other guests need no write to the store, and so can be stopped without quorum.
func (o *Power) runStop(
	ctx context.Context, operation string, id model.VMID, r api.PowerRequest, f func(
		context.Context, *guest.Process, *task.Task,
	) error,
) (string, error) {
	file, err := o.Files.Own(id)
	if err != nil {
		return "", err
	}
	if err := o.Processes.Unknown(id); err != nil {
		return "", err
	}
	p := o.Processes.Get(id)
	startRequested := o.Resources.States()[id] == pveconf.HAStarted
	if p == nil && !startRequested && operation != "stop" { // stop is idempotent
		return "", model.Errorf(model.ErrBusy, "%s %s not running", file.Kind().Noun(), id)
	}
	if err := checkNotLocked(file.Config, r); err != nil {
		return "", err
	}
	if err := o.Resources.CheckNotFrozen(o.Node, id); err != nil {
		return "", err
	}
	if startRequested && !o.Quorate() {
		return "", state.WriteError("request that "+o.Files.Kind(id).SID(id)+" be stopped", store.ErrNoQuorum)
	}
	if r.SkipLock {
		if err := o.Tasks.Interrupt(ctx, id, operation); err != nil {
			return "", err
		}
	}
	return o.Tasks.Start(ctx, file.Kind().TaskType(operation), id, "stop", func(
		ctx context.Context, t *task.Task,
	) error {
		return o.LeaveStopped(ctx, id, t.Logf, func() error {
			if p == nil {
				return nil
			}
			o.Hooks.PreStop(ctx, id, t.Logf)
			if err := f(ctx, p, t); err != nil {
				return err
			}
			return p.WaitCleaned(ctx)
		})
	})
}

// LeaveStopped asks HA not to restart the guest, and then calls stop. If that fails and the guest is still running, it
// restores the requested state.
func (o *Power) LeaveStopped(ctx context.Context, id model.VMID, logf func(string, ...any), stop func() error) error {
	startRequested := o.Resources.States()[id] == pveconf.HAStarted
	if err := o.Resources.RequestState(ctx, id, pveconf.HAStarted, pveconf.HAStopped); err != nil {
		return err
	}
	err := stop()
	if p := o.Processes.Get(id); err != nil && startRequested && p != nil && p.Running() {
		o.restoreStarted(ctx, id, logf)
	}
	return err
}

// restoreTimeout bounds restoreStarted.
const restoreTimeout = 5 * time.Second

// restoreStarted sets the requested state back to started after a failed stop, because HA would otherwise stop the
// guest by force. It waits until the cache, and thus this node's HA worker, sees the change.
func (o *Power) restoreStarted(ctx context.Context, id model.VMID, logf func(string, ...any)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), restoreTimeout)
	defer cancel()
	err := o.Resources.Request(ctx, id, pveconf.HAStopped, pveconf.HAStarted)
	if err == nil {
		var now store.KV
		if now, err = state.Read(ctx, o.Store, state.HAResourcesKey); err == nil {
			err = o.Cache.Await(ctx, now.ModRevision)
		}
	}
	if err != nil {
		logf("WARN: HA will still stop the guest, by force if necessary: %v", err)
		return
	}
	logf("HA keeps the guest running and will restart it if it shuts down later")
}
