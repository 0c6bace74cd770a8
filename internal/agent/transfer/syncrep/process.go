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
	// A VM has only vm. A container has volumes, its qemu-storage-daemon, and also ct once it has started.
	vm      *qemuvm.VM
	volumes lxc.Daemon
	ct      *lxcct.Container
}

// lifetime is a *guest.Process, the start of a container, or a [stoppedGuest].
type lifetime interface {
	Running() bool
	Done() <-chan struct{}
}

// manualLifetime is a lifetime that ends when the channel is closed.
type manualLifetime chan struct{}

func (s manualLifetime) Done() <-chan struct{} { return s }

func (s manualLifetime) Running() bool {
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

// qmpEndpoint is a QEMU or a qemu-storage-daemon.
type qmpEndpoint interface {
	QMP(ctx context.Context) (*qmp.Conn, error)
}

// storageDaemon sends commands to a qemu-storage-daemon.
type storageDaemon struct{ qmpEndpoint }

func (d storageDaemon) Execute(ctx context.Context, command string, args, out any) error {
	conn, err := d.QMP(ctx)
	if err != nil {
		return err
	}
	return conn.Execute(ctx, command, args, out)
}

// writer is a program that has disks of a guest open: its QEMU, or the storage daemon of a container or a TPM.
type writer struct {
	qmpEndpoint
	block.Monitor
	// socket is the path of its NBD server's socket. dir is the private directory of a container's storage daemon, and
	// otherwise "".
	socket, dir string
}

// disk is a writable disk of a running guest.
type disk struct {
	block.Quorum
	qemu         *writer
	volume, path string
	format       storage.Format
	// dropsDiscards is set if the guest's discards normally free space, but have no effect while the disk is
	// replicated.
	dropsDiscards bool
	// unsuitable is the reason why the disk cannot be attached to a relay (the NBD server that forwards writes to the
	// replica), or nil.
	unsuitable error
	size       int64 // in bytes; set once the disk is attached
}

var errRestart = errors.New("the guest was started without support for this; stop and start it")

// disks returns the guest's current writable disks.
func (p process) disks() (all []disk) {
	if p.volumes != nil {
		return p.mounts()
	}
	spec := p.vm.Spec()
	own := &writer{qmpEndpoint: p.vm, Monitor: block.Of(p.vm), socket: spec.NBDSocket()}
	for _, d := range spec.Disks {
		one := disk{
			Disk: d.ID, Object: d.Object(), Node: d.Node(), qemu: own,
			volume: d.Volume, path: d.Path, format: d.Format, dropsDiscards: d.Discard,
		}
		if tpm, served := p.vm.TPMDaemon(); d.TPM != "" && served {
			one.Quorum = block.Quorum{Disk: d.ID, Exported: tpm.Exported, Node: tpm.Image}
			one.qemu = &writer{qmpEndpoint: tpm, Monitor: block.Of(storageDaemon{tpm}), socket: tpm.NBDSocket()}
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
	own := &writer{p.volumes, block.Of(storageDaemon{p.volumes}), p.volumes.NBDSocket(), p.volumes.SocketDir()}
	for _, m := range p.volumes.Spec().Mounts {
		if m.Bind() || m.ReadOnly {
			continue
		}
		one := disk{
			qemu: own, volume: m.Volume, path: m.Image.Path, format: m.Image.Format,
			Quorum: block.Quorum{Disk: m.Key, Exported: m.Node(), Node: lxc.ImageNode(m.Key)},
		}
		if m.Direct {
			one.unsuitable = errRestart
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
		// the quorum block driver of older versions drops write-zeroes requests
		if v := conn.Version(); !v.AtLeast(8, 0) {
			return fmt.Errorf("the container still runs on QEMU %s; restart it with `sauh ct reboot`", v)
		}
		d.CanPunchHoles = d.format == storage.Raw && sys.PunchesHoles(d.path)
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

// trackSinceStart creates a dirty bitmap that records all writes to d. The guest must not have run yet. A TPM state
// gets none, because the TPM writes as soon as it starts, and its state is small enough to compare in full.
func (p process) trackSinceStart(ctx context.Context, d disk, name string) error {
	if p.vm != nil && d.Exported != "" || d.unsuitable != nil {
		return nil
	}
	return d.qemu.Apply(ctx, d.bitmap(name).Add())
}

// isUnpaused reports whether the guest is not paused. A guest that waits for the relay counts as unpaused.
func (p process) isUnpaused(ctx context.Context) bool {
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
	const timeout = 2 * time.Second // QEMU is already waiting for held writes, and pauses once they are released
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
