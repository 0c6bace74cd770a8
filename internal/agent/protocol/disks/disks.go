package disks

import (
	"context"
	"errors"
	"os"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// The locks that operations of this package leave in a guest's file while they work, by Proxmox VE's names.
const (
	LockSnapshot   = "snapshot"
	LockDelete     = "snapshot-delete"
	LockRollback   = "rollback"
	LockClone      = pveconf.LockClone
	LockSuspending = "suspending"
	LockSuspended  = pveconf.LockSuspended
)

// Files are the guests' files in the store.
type Files interface {
	// Read returns a guest's file as the majority has it. model.ErrNotFound if it is not this node's.
	Read(ctx context.Context, id model.VMID) (*pveconf.Guest, error)
	// Edit changes it by compare and write; f is called again if somebody else was faster.
	Edit(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error
	// Create makes the first file of a guest that does not exist, on this node and in a pool, "" for none, with a firewall like that of another. model.ErrExists.
	Create(ctx context.Context, id, like model.VMID, conf *pveconf.Guest, pool string) error
	// Remove undoes Create.
	Remove(ctx context.Context, id model.VMID) error
}

// Process is a guest's QEMU on this node.
type Process interface {
	Spec() qemu.Spec
	PID() int
	QMP(ctx context.Context) (*qmp.Conn, error)
	// Plug is a QMP command that names files in its arguments: they are made the guest's to use first.
	Plug(ctx context.Context, command string, args any) error
	// End ends it at once and returns when nothing of it is left.
	End(ctx context.Context) error
	GiveSocket(ctx context.Context, socket *os.File, name string) error
	Running() bool
	Done() <-chan struct{}
	// Capture is what NoteCapture has recorded last, by this agent or an earlier one.
	Capture() qemu.Capture
	NoteCapture(c qemu.Capture) error
	Mover
}

// Mover has a running QEMU take another image for a disk; see qemu.Process.
type Mover interface {
	Moving() *qemu.Move
	BeginMove(ctx context.Context, to qemu.Disk) error
	MoveJob(ctx context.Context) (block.Job, error)
	HoldMove(ctx context.Context) error
	EndMove(ctx context.Context) (exchanged bool, err error)
	DropMove(ctx context.Context) error
}

// Guests starts and finds the guests of this node.
type Guests interface {
	// Process is nil for a guest that does not run here. It returns an error if that is not known, and for a running
	// guest that is no VM.
	Process(id model.VMID) (Process, error)
	// Start starts a guest; with a memory it goes on from there.
	Start(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf Logf) error
	// Guard tells this node's guard, if the guest is under it, which storages its process writes to by now.
	Guard(ctx context.Context, id model.VMID) error
}

// Synchronous is the synchronous replication of guests; see syncrep.Service.
type Synchronous interface {
	Replicates(id model.VMID) bool
	Snapshot(ctx context.Context, id model.VMID, name string, logf Logf)
	Suspend(ctx context.Context, id model.VMID) error
}

// Logf adds a line to the log of the task that an operation is.
type Logf = func(format string, args ...any)

// Service does it. All fields must be set, unless their comment says otherwise.
type Service struct {
	Files  Files
	Guests Guests
	// Containers may be nil if there are none.
	Containers Containers
	// Synchronous may be nil.
	Synchronous Synchronous
	// ReleaseContainer is the containers' capture.Capturer.Release. It may be nil.
	ReleaseContainer func(ctx context.Context, id model.VMID) error
	// ScratchDir is capture.Scratch.Dir. It also has the records of this node's backup locks.
	ScratchDir string
	// Storage opens a storage that this node may use.
	Storage func(name string) (storage.Driver, error)
	// Shared reports whether other nodes have a storage, too.
	Shared func(name string) bool
	// UserOf says what needs a volume, but for one guest: "virtio0 of guest 101 on n2", or "".
	UserOf func(volume string, except model.VMID) string
	// Unresponsive returns those of the storages that do not respond before ctx ends.
	Unresponsive func(ctx context.Context, storages []string) []string
	Arbiters     *arbiter.Guests
	Now          func() time.Time
	// Hold keeps storages configured until release is called. It may be nil.
	Hold func(ctx context.Context, what string, storages ...string) (release func(), err error)
	// Quotas may be nil.
	Quotas quota.Gate
	// NewUUID and NewMAC give a guest an identity of its own.
	NewUUID, NewMAC func() string
}

const (
	// quick bounds a question to a storage or to QEMU.
	quick = 10 * time.Second
	// pauseTimeout bounds a pause, for which QEMU completes and flushes the writes to all disks.
	pauseTimeout = time.Minute
)

// hold is Hold for the storage that gets a new volume; "" is one that the guest already uses.
func (s *Service) hold(ctx context.Context, what, name string) (release func(), err error) {
	if s.Hold == nil {
		return func() {}, nil
	}
	return s.Hold(ctx, what, name)
}

// replicates reports whether a guest is replicated synchronously.
func (s *Service) replicates(id model.VMID) bool {
	return s.Synchronous != nil && s.Synchronous.Replicates(id)
}

// suspendReplication comes before QEMU creates or deletes a snapshot, which it cannot do below a quorum node.
func (s *Service) suspendReplication(ctx context.Context, h holder) error {
	if h != nil && s.Synchronous != nil {
		return s.Synchronous.Suspend(ctx, h.guest())
	}
	return nil
}

// disk is one disk that a guest may write.
type disk struct{ key, volume string }

// disksOf lists the disks of a configuration that are volumes.
func disksOf(conf *pveconf.Guest) []disk {
	var out []disk
	for _, p := range conf.OwnDisks() {
		out = append(out, disk{p.Key, p.Value})
	}
	return out
}

// onlyVolumes refuses a guest with a disk that is a device or a file of the node: a snapshot would lack it, and a clone would write the same one.
func onlyVolumes(id model.VMID, conf *pveconf.Guest) error {
	for _, d := range conf.Disks() {
		if !d.CDROM && strings.HasPrefix(d.Volume, "/") {
			return model.Errorf(model.ErrInvalid, "%s is the host path %s, which does not support snapshots or copies; "+
				"detach it first with `%s set %s --delete %s`", d.Key, d.Volume, conf.Kind().Command(), id, d.Key)
		}
	}
	return nil
}

// onlyOf refuses to change for good what another guest has as a disk, too.
func (s *Service) onlyOf(id model.VMID, d disk) error {
	if other := s.UserOf(d.volume, id); other != "" {
		return model.Errorf(model.ErrBusy, "%s of guest %s (%s) is also in use as %s; detach it from one of the guests first", d.key, id, d.volume, other)
	}
	return nil
}

// storageOf is the storage's name in a volume's id.
func storageOf(volume string) string {
	name, _, _ := strings.Cut(volume, ":")
	return name
}

// on calls f with the ability T of the storage that has a volume. missing says what cannot be done, "have snapshots".
func on[T any](s *Service, volume, missing string, f func(T) error) error {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return err
	}
	can, ok := drv.(T)
	if !ok {
		return model.Errorf(model.ErrInvalid, "volumes on storage %s cannot %s; move the disk to another storage first", storageOf(volume), missing)
	}
	return f(can)
}

func (s *Service) delete(ctx context.Context, volume string) error {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseDelete)
	err = storage.UntilStalled(context.WithoutCancel(ctx), func(ctx context.Context) error {
		return drv.Delete(ctx, volume)
	})
	if !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	return nil
}

// unlock takes the name of an operation out of a guest's file, with what f does besides.
func (s *Service) unlock(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error {
	return s.Files.Edit(context.WithoutCancel(ctx), id, what, func(conf *pveconf.Guest) error {
		if err := f(conf); err != nil {
			return err
		}
		conf.Delete("lock")
		return nil
	})
}

// unlocked refuses a guest that an operation works on, or that a broken one has left. but is a lock that does not count.
func unlocked(conf *pveconf.Guest, but ...string) error {
	lock := conf.Lock()
	for _, b := range but {
		if lock == b {
			return nil
		}
	}
	if lock != "" {
		return model.Errorf(model.ErrBusy, "%s is locked (%s)", conf.Kind().Noun(), lock)
	}
	return nil
}
