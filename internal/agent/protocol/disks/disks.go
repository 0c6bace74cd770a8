package disks

import (
	"context"
	"errors"
	"os"
	"slices"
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

// The values of `lock` that this package's operations set in a guest's configuration. The names are those of Proxmox
// VE.
const (
	LockSnapshot   = "snapshot"
	LockDelete     = "snapshot-delete"
	LockRollback   = "rollback"
	LockClone      = pveconf.LockClone
	LockSuspending = "suspending"
	LockSuspended  = pveconf.LockSuspended
)

// Files gives access to the guests' configurations in the store (the cluster's etcd).
type Files interface {
	// Read reads a guest's configuration linearizably. It returns model.ErrNotFound if this node does not own the
	// guest.
	Read(ctx context.Context, id model.VMID) (*pveconf.Guest, error)
	// Edit changes it with compare-and-swap, and calls f again after a conflict.
	Edit(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error
	// Create creates a new guest's configuration on this node, with a copy of the firewall rules of the guest with the
	// ID like. pool may be "". It returns model.ErrExists if the ID is taken.
	Create(ctx context.Context, id, like model.VMID, conf *pveconf.Guest, pool string) error
	// Remove undoes Create.
	Remove(ctx context.Context, id model.VMID) error
}

// Process is a guest's QEMU on this node.
type Process interface {
	Spec() qemu.Spec
	PID() int
	QMP(ctx context.Context) (*qmp.Conn, error)
	// Plug runs a QMP command whose arguments name files, after giving the process access to them.
	Plug(ctx context.Context, command string, args any) error
	// End stops the process at once, and returns when it has been cleaned up.
	End(ctx context.Context) error
	GiveSocket(ctx context.Context, socket *os.File, name string) error
	Running() bool
	Done() <-chan struct{}
	// Capture returns what NoteCapture has last recorded, even before a restart of the agent (the per-node daemon).
	Capture() qemu.Capture
	NoteCapture(c qemu.Capture) error
	Mover
}

// Mover switches a disk of a running QEMU to another image; see qemu.Process.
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
	// Process returns nil for a guest that is not running here. It returns an error if that is unknown, and for a
	// running guest that is not a VM.
	Process(id model.VMID) (Process, error)
	// Start starts a guest, from a saved memory state unless from is nil.
	Start(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf Logf) error
	// Guard tells the guard (the node's self-fencing daemon) which storages the guest's process now writes to, if the
	// guest is registered with it.
	Guard(ctx context.Context, id model.VMID) error
}

// Synchronous is the synchronous replication of guests; see syncrep.Service.
type Synchronous interface {
	Replicates(id model.VMID) bool
	Snapshot(ctx context.Context, id model.VMID, name string, logf Logf)
	Suspend(ctx context.Context, id model.VMID) error
}

// Logf writes a line to the log of the operation's task.
type Logf = func(format string, args ...any)

// Service performs the operations. All fields must be set, unless their comment says otherwise.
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
	// Shared reports whether a storage is shared with other nodes.
	Shared func(name string) bool
	// UserOf describes a user of a volume other than the given guest, such as "virtio0 of guest 101 on n2", or returns
	// "".
	UserOf func(volume string, except model.VMID) string
	// Unresponsive returns those of the storages that do not respond before ctx ends.
	Unresponsive func(ctx context.Context, storages []string) []string
	Arbiters     *arbiter.Guests
	Now          func() time.Time
	// Hold keeps storages configured until release is called. It may be nil.
	Hold func(ctx context.Context, what string, storages ...string) (release func(), err error)
	// Quotas enforces the limits of pools. It may be nil.
	Quotas quota.Enforcer
	// NewUUID and NewMAC generate a guest's new identity.
	NewUUID, NewMAC func() string
}

const (
	// queryTimeout limits a query of a storage or of QEMU.
	queryTimeout = 10 * time.Second
	// pauseTimeout bounds a pause, for which QEMU completes and flushes the writes to all disks.
	pauseTimeout = time.Minute
)

// holdStorage is Hold for the storage that gets a new volume; "" is one that the guest already uses.
func (s *Service) holdStorage(ctx context.Context, what, name string) (release func(), err error) {
	if s.Hold == nil {
		return func() {}, nil
	}
	return s.Hold(ctx, what, name)
}

// replicates reports whether a guest is replicated synchronously.
func (s *Service) replicates(id model.VMID) bool {
	return s.Synchronous != nil && s.Synchronous.Replicates(id)
}

// suspendReplication must be called before QEMU creates or deletes a snapshot, which it cannot do below the quorum
// block node that synchronous replication inserts.
func (s *Service) suspendReplication(ctx context.Context, h volumeHolder) error {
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

// checkOnlyVolumes refuses a guest with a disk that is a host device or file. A snapshot would not cover that disk, and
// a clone would share it.
func checkOnlyVolumes(id model.VMID, conf *pveconf.Guest) error {
	for _, d := range conf.Disks() {
		if !d.CDROM && strings.HasPrefix(d.Volume, "/") {
			return model.Errorf(model.ErrInvalid, "%s is the host path %s, which does not support snapshots or "+
				"copies; detach it first with `%s set %s --delete %s`", d.Key, d.Volume, conf.Kind().Command(), id,
				d.Key)
		}
	}
	return nil
}

// checkExclusive refuses a disk that another guest also uses. It precedes irreversible changes.
func (s *Service) checkExclusive(id model.VMID, d disk) error {
	if other := s.UserOf(d.volume, id); other != "" {
		return model.Errorf(model.ErrBusy,
			"%s of guest %s (%s) is also in use as %s; detach it from one of the guests first",
			d.key, id, d.volume, other)
	}
	return nil
}

// storageOf returns the storage name in a volume ID.
func storageOf(volume string) string {
	name, _, _ := strings.Cut(volume, ":")
	return name
}

// withCapability calls f with a volume's storage driver as a T. If the driver is not one, action completes the error
// "volumes cannot ...", as in "have snapshots".
func (s *Service) withCapability[T any](volume, action string, f func(T) error) error {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return err
	}
	can, ok := drv.(T)
	if !ok {
		return model.Errorf(model.ErrInvalid, "volumes on storage %s cannot %s; move the disk to another storage first",
			storageOf(volume), action)
	}
	return f(can)
}

func (s *Service) delete(ctx context.Context, volume string) error {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseDelete)
	err = storage.RunWithStallTimeout(context.WithoutCancel(ctx), func(ctx context.Context) error {
		return drv.Delete(ctx, volume)
	})
	if !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	return nil
}

// unlock applies f to a guest's configuration and removes its lock, in one transaction.
func (s *Service) unlock(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error {
	return s.Files.Edit(context.WithoutCancel(ctx), id, what, func(conf *pveconf.Guest) error {
		if err := f(conf); err != nil {
			return err
		}
		conf.Delete("lock")
		return nil
	})
}

// checkUnlocked refuses a guest whose configuration is locked by a running or interrupted operation, unless the lock is
// one of except.
func checkUnlocked(conf *pveconf.Guest, except ...string) error {
	lock := conf.Lock()
	if slices.Contains(except, lock) {
		return nil
	}
	if lock != "" {
		return model.Errorf(model.ErrBusy, "%s is locked (%s)", conf.Kind().Noun(), lock)
	}
	return nil
}
