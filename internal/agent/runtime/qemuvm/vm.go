package qemuvm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qga"
)

// VM is a running QEMU virtual machine.
type VM struct {
	*qemu.Process
	// Entry is the machine's entry in the process table.
	Entry *guest.Process
	// Agent is shared by all users of the guest agent; nil if the guest has no port for one.
	Agent *qga.Client

	PanickedAtSource chan struct{} // holds a token if the migration source reported that the guest had panicked
	Halted           atomic.Bool   // paused by an I/O error that has been logged
	// Failure is the last I/O error that paused the guest.
	Failure atomic.Pointer[corehealth.Incident]

	log *slog.Logger
}

// NewVM wraps a QEMU process and creates its entry for the process table.
func NewVM(p *qemu.Process, incoming bool, log *slog.Logger) *VM {
	vm := &VM{Process: p, log: log, PanickedAtSource: make(chan struct{}, 1)}
	vm.Entry = guest.NewProcess(vmInstance{vm}, incoming)
	if s := p.Spec(); s.GuestAgent {
		vm.Agent = qga.Open(s.AgentSocket())
	}
	return vm
}

// MigratingSpec is the Spec for the target of a live migration, where the guest's uptime continues.
func (p *VM) MigratingSpec() qemu.Spec {
	s := p.Spec()
	s.Booted = cmp.Or(s.Booted, p.Facts().Started.Unix())
	return s
}

// Disconnect removes the machine's taps, and logs a failure. It is idempotent.
func (p *VM) Disconnect(ctx context.Context) { removeTaps(ctx, p.log, p.Spec()) }

// Of returns the virtual machine behind p. It returns nil if p is nil or another kind of guest.
func Of(p *guest.Process) *VM {
	i, _ := p.As[vmInstance]()
	return i.vm
}

// vmInstance implements the instance and controller interfaces for QEMU.
type vmInstance struct {
	vm *VM
}

var _ guest.Controller = vmInstance{}

func (i vmInstance) Running() bool { return i.vm.Running() }

func (i vmInstance) Done() <-chan struct{} { return i.vm.Done() }

func (i vmInstance) Close() error { return i.vm.Close() }

func (i vmInstance) Reset(ctx context.Context) error { return i.vm.Reset(ctx) }

func (i vmInstance) PressReset(ctx context.Context) error {
	return i.vm.Execute(ctx, "system_reset", nil, nil)
}

func (i vmInstance) Info() guest.Info {
	s := i.vm.Spec()
	info := guest.Info{PID: i.vm.PID(), Started: i.vm.Facts().Started, MemoryMiB: s.MemoryMiB}
	if s.Booted != 0 {
		info.Booted = time.Unix(s.Booted, 0)
	}
	for _, d := range s.Disks {
		info.Disks = append(info.Disks, guest.Disk{Key: d.ID, Volume: d.Volume, ReadOnly: d.ReadOnly || d.CDROM})
	}
	if m := i.vm.Moving(); m != nil {
		info.MovingTo = &pveconf.Disk{Key: m.To.ID, Volume: m.To.Volume}
	}
	for _, n := range s.NICs {
		if n.Tap != "" {
			info.HostNICs = append(info.HostNICs, n.Tap)
		}
	}
	return info
}

var _ guest.AsyncWriter = vmInstance{}

func (i vmInstance) Unfenceable(features func(volid string) storage.Features) string {
	return i.vm.Unfenceable(features)
}

func (i vmInstance) Status(ctx context.Context) (string, error) {
	s, err := i.vm.Status(ctx)
	return s.Status, err
}

func (i vmInstance) Shutdown(ctx context.Context, timeout time.Duration) error {
	return i.vm.shutdown(ctx, timeout)
}

func (i vmInstance) Stop(ctx context.Context, grace time.Duration) error {
	if grace > 0 {
		quit, cancel := context.WithTimeout(ctx, grace)
		defer cancel()
		if err := i.vm.Quit(quit); err == nil {
			return nil
		}
	}
	return i.vm.Kill(ctx)
}

func (i vmInstance) Cleanup(ctx context.Context) error {
	if crash := i.vm.Crash(); crash != "" {
		i.vm.log.Error("QEMU has crashed", "vmid", i.vm.Spec().VMID, "err", crash)
	}
	i.vm.Disconnect(ctx)
	return i.vm.Cleanup()
}

func (i vmInstance) Pause(ctx context.Context) error {
	if s, err := i.vm.Status(ctx); err == nil && s.Status == "io-error" { // QEMU would accept stop without any effect
		return model.Errorf(model.ErrBusy,
			"guest %s is paused by a disk I/O error and resumes automatically when its storage accepts writes again",
			i.vm.Spec().VMID)
	}
	return i.vm.Execute(ctx, "stop", nil, nil)
}

func (i vmInstance) Resume(ctx context.Context) error {
	s, err := i.vm.Status(ctx)
	if err != nil {
		return err
	}
	switch s.Status {
	case "running":
		return nil
	case "suspended": // the guest suspended itself
		return i.vm.Execute(ctx, "system_wakeup", nil, nil)
	case "paused", "prelaunch", "io-error", "watchdog", "debug":
		return i.vm.Continue(ctx)
	}
	id := i.vm.Spec().VMID
	return model.Errorf(model.ErrBusy, "cannot resume guest %s: QEMU is in state %q; reset it with `sauh vm reset %s`",
		id, s.Status, id)
}

// agentTimeout is how long a guest agent has to accept a shutdown request. unprovenAgentTimeout applies instead if it
// has not responded since the guest started.
const agentTimeout, unprovenAgentTimeout = 5 * time.Second, 2 * time.Second

// DisksOf returns the disks of s, with only the key, volume and read-only flag set.
func DisksOf(s qemu.Spec) []pveconf.Disk {
	out := make([]pveconf.Disk, len(s.Disks))
	for i, d := range s.Disks {
		out[i] = pveconf.Disk{Key: d.ID, Volume: d.Volume, ReadOnly: d.ReadOnly || d.CDROM}
	}
	return out
}

// shutdown asks the guest to shut down and waits for it. It tries the guest agent first, because the power button may
// be configured to do something else. After half of the timeout it presses the button anyway.
func (p *VM) shutdown(ctx context.Context, timeout time.Duration) error {
	wctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if p.shutdownByAgent(wctx) {
		half, cancel := context.WithTimeout(wctx, timeout/2)
		err := p.Wait(half)
		cancel()
		if err == nil {
			return nil
		}
	}
	if err := p.Powerdown(ctx); err != nil && !errors.Is(err, model.ErrNotFound) { // it has just exited
		return err
	}
	if err := p.Wait(wctx); err != nil {
		return fmt.Errorf("the guest did not shut down within %s; it may be ignoring the ACPI power button", timeout)
	}
	return nil
}

// shutdownByAgent asks the guest agent to shut down, and reports whether it accepted.
func (p *VM) shutdownByAgent(ctx context.Context) bool {
	if p.Agent == nil {
		return false
	}
	timeout := unprovenAgentTimeout
	if p.Entry.Health().AgentReady {
		timeout = agentTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return p.Agent.Shutdown(ctx, qga.PowerOff) == nil
}

// Follower follows a guest's incidents, such as kernel panics and I/O errors, and invalidates its cached run state on
// each one.
type Follower struct{ *VM }

// Follow implements health.Follower.
func (s Follower) Follow(ctx context.Context, report func(corehealth.Incident)) {
	s.Process.Follow(ctx, func(i corehealth.Incident) {
		s.Entry.RunState.Invalidate()
		report(i)
	})
}
