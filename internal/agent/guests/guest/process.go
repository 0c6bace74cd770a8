package guest

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// Process is a running guest with what the agent tracks about it.
type Process struct {
	Instance
	// Incoming is set while the guest waits for a migration or for saved memory and has not run here yet.
	Incoming atomic.Bool
	// Condition is the guest's health; nil means that nothing is known, which counts as healthy.
	Condition atomic.Pointer[corehealth.Condition]
	CPU       CPUMeter
	RunState  RunStateCache

	diskFaults atomic.Pointer[[]DiskFault]
	cleaned    chan struct{}
	look       *sys.CgroupLook // at the guest's cgroup; nil if it could not be opened
}

// NewProcess starts tracking an instance. Only runtimes call it.
func NewProcess(i Instance, incoming bool) *Process {
	p := &Process{Instance: i, cleaned: make(chan struct{})}
	p.Incoming.Store(incoming)
	return p
}

// Kill kills the guest and waits until it has exited.
func (p *Process) Kill(ctx context.Context) error { return p.Stop(ctx, 0) }

// StopNow stops the guest without a shutdown.
func (p *Process) StopNow(ctx context.Context) error { return p.Stop(ctx, QuitTimeout) }

// Control returns the guest's reset and pause operations, or an error if its kind has none.
func (p *Process) Control() (Controller, error) {
	c, ok := As[Controller](p)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "this kind of guest cannot be reset, paused or resumed")
	}
	return c, nil
}

// QuitTimeout is how long a guest's process has to exit before it is killed.
const QuitTimeout = 3 * time.Second

// Health is what is thought of the guest.
func (p *Process) Health() corehealth.Condition {
	if c := p.Condition.Load(); c != nil {
		return *c
	}
	return corehealth.Condition{}
}

// Awake reports whether the guest has a process that is not frozen. known is false if its cgroup cannot be read.
func (p *Process) Awake() (awake, known bool) {
	if p.look == nil {
		return false, false
	}
	awake, err := p.look.Awake()
	return awake, err == nil
}

// WaitCleaned returns when the ended guest's network, group and files are gone.
func (p *Process) WaitCleaned(ctx context.Context) error {
	select {
	case <-p.cleaned:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Paused reports whether the guest is paused, in which case it cannot react to a shutdown request.
func (p *Process) Paused(ctx context.Context) bool {
	s, err := p.Status(ctx)
	return err == nil && s == StatusPaused
}

// StopForHA ends the guest as HA wants it ended.
func (p *Process) StopForHA(ctx context.Context, a ha.Stop, logf func(string, ...any)) error {
	if a.Hard {
		return p.StopNow(ctx)
	}
	if p.Paused(ctx) {
		logf("the guest is paused and cannot respond to a shutdown request; stopping it")
		return p.StopNow(ctx)
	}
	err := p.Shutdown(ctx, cmp.Or(a.Timeout, ShutdownTimeout))
	if err == nil {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx) // nobody wants it any more, or the agent ends: no reason to cut the guest's power
	}
	logf("%v; stopping the guest", err)
	return p.StopNow(ctx)
}

// Usage is what the node itself sees of a guest's process, without a word from QEMU.
func (p *Process) Usage() model.GuestUse {
	u := model.GuestUse{CPU: p.CPU.processors()}
	info := p.Info()
	u.Memory, _ = sys.ProcessMemory(info.PID) // it has just ended
	for _, name := range info.HostNICs {
		toGuest, fromGuest := network.Traffic(name)
		u.NetIn, u.NetOut = u.NetIn+toGuest, u.NetOut+fromGuest
	}
	return u
}

// ShutdownTimeout is how long a guest that is asked to shut down has if nobody says otherwise.
const ShutdownTimeout = time.Minute

// CheckNotMigrating refuses a guest of which it is open on which node it goes on: there, and here, two of it could run. Without a quorum
// nobody can decide that, so what this node knows is enough.
func CheckNotMigrating(files state.Guests, id model.VMID, p *Process) error {
	if _, err := files.Own(id); err != nil {
		return err
	}
	intent, err := storecache.Get[model.Intent](files.Mirror.Snapshot(), model.IntentPrefix+id.String())
	if err != nil || intent.Revision != 0 || p.Incoming.Load() {
		return model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for the migration to finish", id)
	}
	return nil
}
