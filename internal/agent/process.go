package agent

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/core/ha"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// process is a running guest with what the agent tracks about it.
type process struct {
	instance
	// incoming is set while the guest waits for a migration or for saved memory and has not run here yet.
	incoming atomic.Bool
	// condition is the guest's health; nil means that nothing is known, which counts as healthy.
	condition atomic.Pointer[corehealth.Condition]
	cpu       cpuMeter
	word      runsWord

	cleaned chan struct{}
	look    *sys.CgroupLook // at the guest's cgroup; nil if it could not be opened
}

// newProcess starts tracking an instance. Only runtimes call it.
func newProcess(i instance, incoming bool) *process {
	p := &process{instance: i, cleaned: make(chan struct{})}
	p.incoming.Store(incoming)
	return p
}

// kill kills the guest and waits until it has exited.
func (p *process) kill(ctx context.Context) error { return p.Stop(ctx, 0) }

// endNow stops the guest without a shutdown.
func (p *process) endNow(ctx context.Context) error { return p.Stop(ctx, quitPatience) }

// control returns the guest's reset and pause operations, or an error if its kind has none.
func (p *process) control() (controller, error) {
	c, ok := p.instance.(controller)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "this kind of guest cannot be reset, paused or resumed")
	}
	return c, nil
}

// quitPatience is how long a guest's process has to exit before it is killed.
const quitPatience = 3 * time.Second

// health is what is thought of the guest.
func (p *process) health() corehealth.Condition {
	if c := p.condition.Load(); c != nil {
		return *c
	}
	return corehealth.Condition{}
}

// awake: a process of the guest is there and not frozen, as the kernel says at this moment; not known if nobody can look.
func (p *process) awake() (awake, known bool) {
	if p.look == nil {
		return false, false
	}
	awake, err := p.look.Awake()
	return awake, err == nil
}

// waitCleaned returns when the ended guest's network, group and files are gone.
func (p *process) waitCleaned(ctx context.Context) error {
	select {
	case <-p.cleaned:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// paused: somebody holds the guest, so it would not hear a wish to shut down before it goes on.
func (p *process) paused(ctx context.Context) bool {
	s, err := p.Status(ctx)
	return err == nil && s == StatusPaused
}

// stop ends the guest as HA wants it ended.
func (p *process) stop(ctx context.Context, a ha.Stop, logf func(string, ...any)) error {
	if a.Hard {
		return p.endNow(ctx)
	}
	if p.paused(ctx) {
		logf("it is paused and would not hear that it is to shut down: stopping it")
		return p.endNow(ctx)
	}
	err := p.Shutdown(ctx, cmp.Or(a.Timeout, shutdownPatience))
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx) // nobody wants it any more, or the agent ends: no reason to cut the guest's power
	}
	logf("%v: stopping it", err)
	return p.endNow(ctx)
}

// use is what the node itself sees of a guest's process, without a word from QEMU.
func (p *process) use() model.GuestUse {
	u := model.GuestUse{CPU: p.cpu.processors()}
	info := p.Info()
	u.Memory, _ = sys.ProcessMemory(info.PID) // it has just ended
	for _, name := range info.HostNICs {
		toGuest, fromGuest := network.Traffic(name)
		u.NetIn, u.NetOut = u.NetIn+toGuest, u.NetOut+fromGuest
	}
	return u
}

// shutdownPatience is how long a guest that is asked to shut down has if nobody says otherwise.
const shutdownPatience = time.Minute

// notMigrating refuses a guest of which it is open on which node it goes on: there, and here, two of it could run. Without a quorum
// nobody can decide that, so what this node knows is enough.
func notMigrating(files guestFiles, id model.VMID, p *process) error {
	if _, err := files.own(id); err != nil {
		return err
	}
	intent, err := mirror.Get[model.Intent](files.mirror.Snapshot(), model.IntentPrefix+id.String())
	if err != nil || intent.Revision != 0 || p.incoming.Load() {
		return model.Errorf(model.ErrBusy, "guest %s is in a migration: wait until that has ended", id)
	}
	return nil
}
