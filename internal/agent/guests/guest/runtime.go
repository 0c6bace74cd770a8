package guest

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
)

// Runtime runs one kind of guest. It knows nothing about HA: its caller has already checked that this node owns the
// guest, and has set up fencing for it.
type Runtime interface {
	Kind() model.GuestKind
	// Ready blocks until the runtime can plan and start guests.
	Ready(ctx context.Context) error
	// Plan resolves a configuration on this node and rejects what cannot start. It starts no process.
	// If from is not nil, the guest will wait for that saved memory instead of booting.
	Plan(
		ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, from *pveconf.SavedMemory,
	) (Plan, error)
	// List returns the guests that may still be running from before the agent (the per-node daemon) started.
	List() ([]model.VMID, error)
	// Adopt attaches to such a guest. model.ErrNotFound means that it is not running.
	Adopt(ctx context.Context, id model.VMID) (*Process, error)
}

// Plan is a guest that is ready to start.
type Plan interface {
	MemoryMiB() int64
	// Notes are remarks for the task log.
	Notes() []string
	// Check verifies, without starting the guest, that the files it needs exist.
	Check() error
	// Start runs the guest in a cgroup that the caller has created. It leaves nothing behind if it fails.
	// storage.ErrInUse means that another process holds one of the disks.
	Start(ctx context.Context, group sys.Cgroup, log Logf) (*Process, error)
}

// Pausable is a [Plan] whose guest has no option of its own for a paused start.
type Pausable interface {
	// Paused returns a plan that pauses the guest as early as it can, and tracks its writes from the beginning.
	Paused() Plan
}

// Instance is a running guest of any kind. All methods are safe for concurrent use.
type Instance interface {
	Info() Info
	// Running reports whether the guest has not exited. It may turn false a moment before Done is closed.
	Running() bool
	// Done is closed when the guest has exited.
	Done() <-chan struct{}
	// Status is StatusRunning, StatusPaused or a state that is specific to the runtime.
	Status(ctx context.Context) (string, error)
	// Shutdown asks the guest's operating system to power off and waits for up to timeout.
	Shutdown(ctx context.Context, timeout time.Duration) error
	// Stop ends the guest without asking it, and kills it if it has not exited after grace. Zero kills it at once.
	Stop(ctx context.Context, grace time.Duration) error
	// Cleanup removes the network devices and files of a guest that has exited.
	Cleanup(ctx context.Context) error
	// Close detaches from the guest, which keeps running.
	Close() error
}

// States of an instance that every runtime reports.
const (
	StatusRunning = "running"
	StatusPaused  = "paused"
)

// Info describes an instance as it is now, which may differ from its configuration.
type Info struct {
	PID       int
	Started   time.Time
	MemoryMiB int64
	// Booted is when the guest started on another node, or zero if it has not migrated live.
	Booted time.Time
	// Disks are the attached volumes.
	Disks []Disk
	// MovingTo is the target of a disk move in progress, or nil. The guest writes to it as well.
	MovingTo *pveconf.Disk
	// HostNICs are the node's ends of the guest's NICs.
	HostNICs []string
}

// Disk is a volume that an instance has open.
type Disk struct {
	Key, Volume string
	ReadOnly    bool
}

// Controller is implemented by instances that can be reset and paused.
type Controller interface {
	// Reset resets the guest, and also resumes it if an error has stopped it.
	Reset(ctx context.Context) error
	// PressReset only resets: a guest that an I/O error has stopped stays stopped. HA uses it.
	PressReset(ctx context.Context) error
	Pause(ctx context.Context) error
	Resume(ctx context.Context) error
}

// Logf logs a message, formatted like fmt.Printf, for the user who starts a guest.
type Logf func(format string, args ...any)

// LogTo returns a Logf for work without a task, which writes to the agent's log.
func LogTo(log *slog.Logger, id model.VMID) Logf {
	return func(format string, args ...any) { log.Info(fmt.Sprintf(format, args...), "vmid", id) }
}
