package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// operationsDeps are the dependencies of [operations].
type operationsDeps struct {
	node      string
	paths     Paths
	boot      string // boot id
	log       *slog.Logger
	st        store.Store
	mirror    *mirror.Mirror
	quorate   func() bool
	files     guestFiles
	resources *resources
	storages  *storages
	procs     *procs
	tasks     guestTasks
	hooks     *hooks
	starter   *starter
	// awaits reports whether only the HA manager may decide to start the guest.
	awaits func(model.VMID) bool
}

// operations starts, stops, resets and pauses this node's guests. Each operation holds the guest's lock, most as a task.
type operations struct{ operationsDeps }

// newOperations returns a new [operations]. It starts nothing.
func newOperations(d operationsDeps) *operations {
	return &operations{operationsDeps: d}
}

var _ api.Power = (*operations)(nil)

// overrulePatience is how long a shutdown that was cancelled has to let go of the guest.
const overrulePatience = 10 * time.Second

// Start implements api.Power.
func (o *operations) Start(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if err := o.files.refuse(id, o.quorate()); err != nil {
		return "", err
	}
	if p := o.procs.get(id); p != nil {
		return "", model.Errorf(model.ErrBusy, "VM %s already running", id)
	}
	if err := o.resources.notFrozen(o.node, id); err != nil {
		return "", err
	}
	return o.tasks.start(ctx, "qmstart", id, "start", func(ctx context.Context, t *task.Task) error {
		if err := o.resources.requestState(ctx, id, pveconf.HAStopped, pveconf.HAStarted); err != nil {
			return err
		}
		if !o.awaits(id) {
			return o.starter.start(ctx, startRequest{id: id, skipLock: r.SkipLock, log: t.Logf})
		}
		t.Logf("NOTE: rules or a limit may speak against it, or for another node: HA starts it, and 'sauh ha explain %s' says how far that is", id.SID())
		return nil
	})
}

// Stop implements api.Power.
func (o *operations) Stop(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if r.Overrule {
		if err := o.overrule(ctx, id); err != nil {
			return "", err
		}
	}
	return o.end(ctx, "qmstop", id, r, func(ctx context.Context, p *process, _ *task.Task) error {
		return p.Stop(ctx, cmp.Or(r.Timeout, quitPatience))
	})
}

// overrule ends the shutdowns of a guest that are under way and waits for that.
func (o *operations) overrule(ctx context.Context, id model.VMID) error {
	ctx, cancel := context.WithTimeout(ctx, overrulePatience)
	defer cancel()
	all, err := o.tasks.list.ListTasks(ctx)
	if err != nil {
		return err
	}
	for _, t := range all {
		if t.End != 0 || t.ID != id.String() || t.Type != "qmshutdown" && t.Type != "qmreboot" && t.Type != "hastop" {
			continue
		}
		if err := o.tasks.list.CancelTask(ctx, t.UPID); err != nil {
			return err
		}
		_ = o.tasks.list.Wait(ctx, t.UPID) // how it ends does not matter; if it does not, the guest is still busy
	}
	return nil
}

// Shutdown implements api.Power.
func (o *operations) Shutdown(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if o.resources.states()[id] == pveconf.HAStarted && !o.quorate() { // a guest that is frozen for that does not answer
		return "", writeError("ask that "+id.SID()+" be stopped", store.ErrNoQuorum)
	}
	p := o.procs.get(id)
	if p != nil && p.paused(ctx) {
		if !r.Force {
			return "", model.Errorf(model.ErrBusy, "VM is paused - cannot shutdown: `sauh vm resume %s` has it go on, and `sauh vm stop %s` ends it as it is", id, id)
		}
		return o.Stop(ctx, id, api.PowerRequest{SkipLock: r.SkipLock})
	}
	patience := o.patienceFor(id, r.Timeout, shutdownPatience)
	return o.end(ctx, "qmshutdown", id, r, func(ctx context.Context, p *process, t *task.Task) error {
		err := p.Shutdown(ctx, patience)
		if err != nil && r.Force && ctx.Err() == nil {
			t.Logf("%v: stopping it", err)
			return p.endNow(ctx)
		}
		return err
	})
}

// patienceFor is how long a guest has to shut down: as asked, or as its line startup says, or as usual.
func (o *operations) patienceFor(id model.VMID, asked, usual time.Duration) time.Duration {
	if asked > 0 {
		return asked
	}
	if f, err := o.files.own(id); err == nil {
		if s, ok := f.conf.Startup(); ok && s.DownSeconds > 0 {
			return time.Duration(s.DownSeconds) * time.Second
		}
	}
	return usual
}

// Reboot implements api.Power. The guest's lock is held from the shutdown to the start, so that HA sees no crash in between.
func (o *operations) Reboot(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if err := o.files.refuse(id, o.quorate()); err != nil { // before the guest ends: its start needs the quorum
		return "", err
	}
	p, err := o.running(id, r)
	if err != nil {
		return "", err
	}
	if p.paused(ctx) {
		return "", model.Errorf(model.ErrBusy, "VM is paused - cannot shutdown: `sauh vm resume %s` has it go on", id)
	}
	if err := o.starter.startable(ctx, id); err != nil {
		return "", fmt.Errorf("it runs on, because it would not start again: %w", err)
	}
	patience := o.patienceFor(id, r.Timeout, shutdownPatience)
	return o.tasks.start(ctx, "qmreboot", id, "reboot", func(ctx context.Context, t *task.Task) error {
		o.hooks.stopping(ctx, id, t.Logf)
		if err := p.Shutdown(ctx, patience); err != nil {
			return err
		}
		if err := p.waitCleaned(ctx); err != nil {
			return err
		}
		t.Logf("the guest is off: starting it")
		_, managed := o.resources.states()[id]
		if err := o.starter.start(ctx, startRequest{id: id, haOnly: managed, log: t.Logf}); err != nil {
			return fmt.Errorf("it shut down and does not start: %w", err)
		}
		return nil
	})
}

// running is the process of a guest of this node that may be touched now.
func (o *operations) running(id model.VMID, r api.PowerRequest) (*process, error) {
	f, err := o.files.own(id)
	if err != nil {
		return nil, err
	}
	if err := o.procs.unadopted(id); err != nil {
		return nil, err
	}
	p := o.procs.get(id)
	if p == nil {
		return nil, model.Errorf(model.ErrBusy, "VM %s not running", id)
	}
	if err := notLocked(f.conf, r); err != nil {
		return nil, err
	}
	return p, o.resources.notFrozen(o.node, id)
}

func notLocked(conf *pveconf.Guest, r api.PowerRequest) error {
	if lock := conf.Lock(); lock != "" && !r.SkipLock {
		return model.Errorf(model.ErrBusy, "VM is locked (%s)", lock)
	}
	return nil
}

// touch runs one of a running guest's reset and pause operations as a task.
func (o *operations) touch(ctx context.Context, typ string, id model.VMID, what string, r api.PowerRequest, f func(context.Context, *process, controller) error) (string, error) {
	p, err := o.running(id, r)
	if err != nil {
		return "", err
	}
	c, err := p.control()
	if err != nil {
		return "", err
	}
	return o.tasks.start(ctx, typ, id, what, func(ctx context.Context, _ *task.Task) error { return f(ctx, p, c) })
}

// Reset implements api.Power.
func (o *operations) Reset(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	return o.touch(ctx, "qmreset", id, "reset", r, func(ctx context.Context, _ *process, c controller) error { return c.Reset(ctx) })
}

// Suspend implements api.Power. For HA the guest runs all the time: its process is there, and its silence does not count.
func (o *operations) Suspend(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	return o.touch(ctx, "qmsuspend", id, "suspend", r, func(ctx context.Context, _ *process, c controller) error { return c.Pause(ctx) })
}

// Resume implements api.Power.
func (o *operations) Resume(ctx context.Context, id model.VMID, r api.PowerRequest) (string, error) {
	if f, err := o.files.own(id); err == nil && f.conf.Lock() == disks.LockSuspended {
		return o.Start(ctx, id, r)
	}
	return o.touch(ctx, "qmresume", id, "resume", r, func(ctx context.Context, p *process, c controller) error {
		if err := notMigrating(o.files, id, p); err != nil {
			return err
		}
		return c.Resume(ctx)
	})
}

// end runs f on a guest that is running; an HA resource is asked to stay stopped first.
// Ending a guest changes nothing in the store, so an unprotected one can be ended without a quorum.
func (o *operations) end(ctx context.Context, typ string, id model.VMID, r api.PowerRequest, f func(context.Context, *process, *task.Task) error) (string, error) {
	file, err := o.files.own(id)
	if err != nil {
		return "", err
	}
	if err := o.procs.unadopted(id); err != nil {
		return "", err
	}
	p := o.procs.get(id)
	wanted := o.resources.states()[id] == pveconf.HAStarted
	if p == nil && !wanted && typ != "qmstop" { // to stop is to have it stopped
		return "", model.Errorf(model.ErrBusy, "VM %s not running", id)
	}
	if err := notLocked(file.conf, r); err != nil {
		return "", err
	}
	if err := o.resources.notFrozen(o.node, id); err != nil {
		return "", err
	}
	if wanted && !o.quorate() {
		return "", writeError("ask that "+id.SID()+" be stopped", store.ErrNoQuorum)
	}
	return o.tasks.start(ctx, typ, id, "stop", func(ctx context.Context, t *task.Task) error {
		return o.leaveStopped(ctx, id, t.Logf, func() error {
			if p == nil {
				return nil
			}
			o.hooks.stopping(ctx, id, t.Logf)
			if err := f(ctx, p, t); err != nil {
				return err
			}
			return p.waitCleaned(ctx)
		})
	})
}

// leaveStopped runs end, by which a guest ends, after HA was asked not to start it again. A guest that runs on all the same is HA's to keep running again.
func (o *operations) leaveStopped(ctx context.Context, id model.VMID, logf func(string, ...any), end func() error) error {
	wanted := o.resources.states()[id] == pveconf.HAStarted
	if err := o.resources.requestState(ctx, id, pveconf.HAStarted, pveconf.HAStopped); err != nil {
		return err
	}
	err := end()
	if p := o.procs.get(id); err != nil && wanted && p != nil && p.Running() {
		o.wantedAgain(ctx, id, logf)
	}
	return err
}

// regretLimit bounds wantedAgain.
const regretLimit = 5 * time.Second

// wantedAgain takes back that an HA resource is to be stopped, because it did not end: HA would end it by force. It returns when the worker sees that.
func (o *operations) wantedAgain(ctx context.Context, id model.VMID, logf func(string, ...any)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), regretLimit)
	defer cancel()
	err := o.resources.request(ctx, id, pveconf.HAStopped, pveconf.HAStarted)
	if err == nil {
		var now store.KV
		if now, err = read(ctx, o.st, haResourcesKey); err == nil {
			err = o.mirror.Await(ctx, now.ModRevision)
		}
	}
	if err != nil {
		logf("WARN: HA goes on to end the guest, by force if it must: %v", err)
		return
	}
	logf("HA keeps it running, and starts it again if it ends after all")
}
