package syncrep

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// process is a running guest. This file has all the differences between a VM and a container.
type process struct {
	lifetime
	id model.VMID
	// A VM has vm, and a container volumes. It also has ct, unless it is still starting.
	vm      *qemuvm.VM
	volumes lxc.Daemon
	ct      *lxcct.Container
}

// lifetime is a *guest.Process, the start of a container, or a [stoppedGuest].
type lifetime interface {
	Running() bool
	Done() <-chan struct{}
}

// span is a lifetime that ends when it is closed.
type span chan struct{}

func (s span) Done() <-chan struct{} { return s }

func (s span) Running() bool {
	select {
	case <-s:
		return false
	default:
		return true
	}
}

// incoming reports whether a VM waits for its memory, and has not run here.
func (p process) incoming() bool { return p.vm != nil && p.vm.Entry.Incoming.Load() }

// process returns false if the guest is not running.
func (s *Service) process(id model.VMID) (process, bool) {
	running := s.Processes.Get(id)
	p := process{lifetime: running, id: id, vm: qemuvm.Of(running), ct: lxcct.Of(running)}
	if p.ct != nil {
		p.volumes = p.ct
	}
	return p, running != nil
}

// monitored is a QEMU or a storage daemon.
type monitored interface {
	QMP(ctx context.Context) (*qmp.Conn, error)
}

// daemon sends commands to a storage daemon.
type daemon struct{ monitored }

func (d daemon) Execute(ctx context.Context, command string, args, out any) error {
	conn, err := d.QMP(ctx)
	if err != nil {
		return err
	}
	return conn.Execute(ctx, command, args, out)
}

// writer is a program that has disks of a guest open: its QEMU, or the storage daemon of a container or a TPM.
type writer struct {
	monitored
	block.Monitor
	// socket is that of its NBD server. dir is a private directory of a container's daemon, and otherwise "".
	socket, dir string
}

// disk is a writable disk of a running guest.
type disk struct {
	block.Quorum
	qemu         *writer
	volume, path string
	format       storage.Format
	// dropsDiscards says that the guest's own discards have no effect while the disk is replicated, but would
	// otherwise.
	dropsDiscards bool
	// unsuitable says why it cannot be attached to a relay.
	unsuitable error
	size       int64 // once it is attached
}

var errRestart = errors.New("the guest was started without support for this; stop and start it")

// disks returns the guest's current writable disks.
func (p process) disks() (all []disk) {
	if p.volumes != nil {
		return p.mounts()
	}
	spec := p.vm.Spec()
	own := &writer{monitored: p.vm, Monitor: block.Of(p.vm), socket: spec.NBDSocket()}
	for _, d := range spec.Disks {
		one := disk{
			Disk: d.ID, Object: d.Object(), Node: d.Node(), qemu: own,
			volume: d.Volume, path: d.Path, format: d.Format, dropsDiscards: d.Discard,
		}
		if tpm, served := p.vm.TPMDaemon(); d.TPM != "" && served {
			one.Quorum = block.Quorum{Disk: d.ID, Exported: tpm.Exported, Node: tpm.Image}
			one.qemu = &writer{monitored: tpm, Monitor: block.Of(daemon{tpm}), socket: tpm.NBDSocket()}
		} else if d.TPM != "" {
			one.unsuitable = errRestart
		}
		if !d.ReadOnly {
			all = append(all, one)
		}
	}
	return all
}

func (p process) mounts() (all []disk) {
	own := &writer{p.volumes, block.Of(daemon{p.volumes}), p.volumes.NBDSocket(), p.volumes.SocketDir()}
	for _, m := range p.volumes.Spec().Mounts {
		if m.Bind() || m.ReadOnly {
			continue
		}
		one := disk{
			qemu: own, volume: m.Volume, path: m.Image.Path, format: m.Image.Format,
			Quorum: block.Quorum{Disk: m.Key, Exported: m.Node(), Node: lxc.ImageNode(m.Key)},
		}
		all = append(all, one)
	}
	return all
}

// attach makes d write to the relay at socket too, and sets its size.
func (p process) attach(ctx context.Context, d *disk, socket string) (err error) {
	if d.unsuitable != nil {
		return d.unsuitable
	}
	if p.volumes != nil {
		conn, err := p.volumes.QMP(ctx)
		if err != nil {
			return err
		}
		if v := conn.Version(); !v.AtLeast(8, 0) { // quorum would drop its zero writes
			return fmt.Errorf("the container still runs on QEMU %s; restart it with `sauh ct reboot`", v)
		}
		d.Punches = d.format == storage.Raw && sys.PunchesHoles(d.path)
	}
	if d.size, err = d.qemu.Size(ctx, d.Node); err != nil {
		return err
	}
	return d.qemu.Attach(ctx, d.Quorum, socket, d.size)
}

// writersOf returns the programs that have the given disks open.
func writersOf(disks []disk) (all []*writer) {
	for _, d := range disks {
		if d.unsuitable == nil && !slices.Contains(all, d.qemu) {
			all = append(all, d.qemu)
		}
	}
	return all
}

// user returns the UID that may connect to the relay, besides root.
func (p process) user() int {
	if p.volumes != nil {
		return 0
	}
	return int(p.vm.Spec().User)
}

// trackSinceStart creates a bitmap with all writes to d. The guest must not have run yet. A TPM gets none, because it
// writes at once and has little state.
func (p process) trackSinceStart(ctx context.Context, d disk, name string) error {
	if p.vm != nil && d.Exported != "" || d.unsuitable != nil {
		return nil
	}
	return d.qemu.Apply(ctx, d.bitmap(name).Add())
}

// executes reports whether the guest is not paused, also if it waits for the relay.
func (p process) executes(ctx context.Context) bool {
	if p.vm == nil {
		return p.ct != nil && !p.ct.Paused()
	}
	ctx, cancel := context.WithTimeout(qmp.WithCommandTimeout(ctx, 0), time.Second)
	defer cancel()
	status, err := p.vm.Status(ctx)
	return err != nil || status.Running // a QEMU that waits for the relay does not respond
}

// pause pauses a guest whose writes the relay may be holding. QEMU then stops the vCPUs, but does not respond.
func (p process) pause(ctx context.Context) {
	if p.ct != nil {
		_ = p.ct.BeginPause() // it fails only for a container that has stopped
		return
	}
	const timeout = 2 * time.Second // QEMU is waiting for those writes already, and pauses after their release
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := p.vm.QMP(ctx)
	if err != nil {
		return
	}
	events := conn.Subscribe(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		_ = conn.Execute(ctx, "stop", nil, nil) // QEMU executes it even if the caller stops waiting
		cancel()
	})
	for ev := range events {
		if ev.Name == "STOP" {
			cancel()
		}
	}
	wg.Wait()
}

// unpause undoes pause, and runs a VM that was started paused.
func (p process) unpause(ctx context.Context) error {
	if p.ct != nil {
		return p.ct.Resume()
	} else if p.vm == nil { // there is no process yet
		return errLocked
	}
	status, err := p.vm.Status(ctx)
	if err == nil && (status.Status == "paused" || status.Status == "prelaunch") {
		err = p.vm.Continue(ctx)
	}
	return err
}
