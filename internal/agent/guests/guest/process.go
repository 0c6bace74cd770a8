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

// Process is a running guest with what the agent (the per-node daemon) tracks about it.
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
	cgroup     *sys.CgroupMonitor // reads the guest's cgroup; nil if it could not be opened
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
	c, ok := p.As[Controller]()
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "this kind of guest cannot be reset, paused or resumed")
	}
	return c, nil
}

// QuitTimeout is how long a guest's process has to exit before it is killed.
const QuitTimeout = 3 * time.Second

// Health returns the guest's latest condition.
func (p *Process) Health() corehealth.Condition {
	if c := p.Condition.Load(); c != nil {
		return *c
	}
	return corehealth.Condition{}
}

// Awake reports whether the guest has a process that is not frozen. known is false if its cgroup cannot be read.
func (p *Process) Awake() (awake, known bool) {
	if p.cgroup == nil {
		return false, false
	}
	awake, err := p.cgroup.Awake()
	return awake, err == nil
}

// WaitCleaned blocks until the guest has exited and its network devices, cgroup and files are removed.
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

// StopForHA executes an HA stop action: a hard stop, or a shutdown that falls back to one.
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
		return context.Cause(ctx) // a cancelled task or an agent exit is no reason for a hard stop
	}
	logf("%v; stopping the guest", err)
	return p.StopNow(ctx)
}

// Usage returns the usage of the guest's process as the kernel reports it, without querying QEMU.
func (p *Process) Usage() model.GuestUse {
	u := model.GuestUse{CPU: p.CPU.cpus()}
	info := p.Info()
	u.Memory, _ = sys.ProcessMemory(info.PID) // fails if it has just exited
	for _, name := range info.HostNICs {
		toGuest, fromGuest := network.Traffic(name)
		u.NetIn, u.NetOut = u.NetIn+toGuest, u.NetOut+fromGuest
	}
	return u
}

// ShutdownTimeout is the default time that a guest has to shut down.
const ShutdownTimeout = time.Minute

// CheckNotMigrating refuses a guest whose migration is neither committed nor aborted, because resuming it here could
// make it run on both nodes. The cache is sufficient for this check: without quorum, no node can commit or abort a
// migration.
func CheckNotMigrating(files state.Guests, id model.VMID, p *Process) error {
	if _, err := files.Own(id); err != nil {
		return err
	}
	migration, err := storecache.Get[model.Intent](files.Cache.Snapshot(), model.IntentPrefix+id.String())
	if err != nil || migration.Revision != 0 || p.Incoming.Load() {
		return model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for the migration to finish", id)
	}
	return nil
}
