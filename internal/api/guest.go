package api

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CreateGuestRequest is the configuration of a new guest as key=value pairs in
// the Proxmox VE form ("virtio0": "nas:1,format=qcow2" allocates 1 GiB, "nas:0,import-from=/path" copies a file).
type CreateGuestRequest struct {
	VMID   model.VMID
	Params map[string]string
	Start  bool
	Pool   string // that it gets into, "" for none
	// HAManaged adds the guest's HA resource once the guest exists.
	HAManaged bool
	// Container makes the guest a container. Params then has a container's keys ("rootfs": "nas:4" allocates 4 GiB).
	Container *ContainerSource
	// Format is that of a container's new volumes: raw, qcow2, [FormatAuto], or "" for each storage's default.
	Format string
}

// FormatAuto requests the format that supports snapshots, unless the storage's configuration names a format.
const FormatAuto = "auto"

// DestroyRequest says what goes with a guest beside its volumes.
type DestroyRequest struct {
	// Purge takes it out of high availability first, if nothing else speaks against its end. Otherwise an HA resource is refused.
	Purge bool
	// Lost deletes volumes that were made for it and that its configuration does not name.
	Lost bool
	// SkipLock destroys a guest whose configuration has a lock. It does not interrupt a running operation.
	SkipLock bool
	// Force stops a running guest first, if nothing else prevents its destruction.
	Force bool
}

// Guests acts on guests of this node. Methods that return a UPID have started a task.
type Guests interface {
	// List returns all guests of the cluster; those of nodes that do not answer have status "unknown".
	List(ctx context.Context) ([]model.Guest, error)
	// Hear asks all nodes what runs. The function that it returns is List for who asks again and again: guests are configured as they are when it is called, and
	// run as was heard. It asks only those nodes anew on which guests' files changed since.
	Hear(ctx context.Context) func(context.Context) []*GuestRows
	// Changed is another number after each change of what is configured.
	Changed() int64
	// ListLocal returns this node's guests.
	ListLocal(ctx context.Context) ([]model.Guest, error)
	// Owner says which node has the guest's file, also without quorum.
	Owner(ctx context.Context, id model.VMID) (string, error)
	// Kind returns the kind of any node's guest, also without quorum. It is model.VM for an ID that no guest has.
	Kind(id model.VMID) model.GuestKind
	// NextID returns an ID that no guest has had, as far as the store and this node's storages show.
	NextID(ctx context.Context) (model.VMID, error)
	// MayHaveExisted is true if a guest with this ID was deleted, and for some other IDs; see model.DeletedKey.
	MayHaveExisted(id model.VMID) bool
	Get(ctx context.Context, id model.VMID) (model.Guest, error)
	Config(ctx context.Context, id model.VMID) (GuestConfig, error)
	Create(ctx context.Context, r CreateGuestRequest) (upid string, err error)
	Destroy(ctx context.Context, id model.VMID, r DestroyRequest) (upid string, err error)
	Migrate(ctx context.Context, id model.VMID, r MigrateRequest) (upid string, err error)
	// Console connects to port, which is "display" or "serial0" to "serial3", or a container's "tty"; the caller closes it. The display speaks RFB and asks for no password.
	Console(ctx context.Context, id model.VMID, port string) (io.ReadWriteCloser, error)
}

// PowerRequest says how a guest is switched. The zero value is the usual way.
type PowerRequest struct {
	// Timeout is how long the guest has to shut down, or with Stop its QEMU to end by itself; 0 is what its configuration says, or else a minute.
	Timeout time.Duration
	// Force has Shutdown stop the guest when the time is over, or at once if it is paused.
	Force bool
	// Overrule has Stop end the shutdowns of the guest that are under way.
	Overrule bool
	// SkipLock goes past the lock in the guest's configuration.
	SkipLock bool
	// Debug has Start copy LXC's whole log of a container's start to the task.
	Debug bool
}

// Power switches guests of this node. Each method returns the id of the task that does it.
type Power interface {
	Start(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Shutdown asks the guest to end, by its agent if it has one, or else by its power button.
	Shutdown(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Stop ends the guest as if its power was cut.
	Stop(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reboot is a shutdown and a start, so that what was configured meanwhile takes effect.
	Reboot(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reset presses the reset button: the guest boots anew in the same process.
	Reset(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Suspend holds the guest with all that is in its memory; Resume has it go on.
	Suspend(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	Resume(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
}

// GuestImport takes over guests whose files and disks are there already.
type GuestImport interface {
	// CheckImport says what would become of a guest on this node that has this file. It changes nothing.
	CheckImport(ctx context.Context, id model.VMID, file []byte) (ImportCheck, error)
	// ImportGuest makes the file this node's, with the changes that CheckImport reports. It refuses what CheckImport
	// has a problem with.
	ImportGuest(ctx context.Context, id model.VMID, file []byte) error
}

// ImportCheck is what speaks against a guest, and what it would not have.
type ImportCheck struct {
	Problems []string       `json:"problems"` // sentences; with one the guest cannot be imported
	Losses   []pveconf.Loss `json:"losses"`
	Notes    []string       `json:"notes,omitempty"` // changes that lose nothing, and what could not be checked
}

// Monitor speaks with the QEMU of a guest of this node, in a person's place.
type Monitor interface {
	// SendKeys presses keys together and lets them go, "ctrl", "alt", "delete", by QEMU's names.
	SendKeys(ctx context.Context, id model.VMID, keys []string) error
	// Screenshot is what the guest's first display shows, as a PNG.
	Screenshot(ctx context.Context, id model.VMID) ([]byte, error)
	// Monitor carries out a line of QEMU's own command language and returns what that prints.
	Monitor(ctx context.Context, id model.VMID, line string) (string, error)
	// CommandLine returns the QEMU command for the guest's current configuration, or for that of a snapshot.
	CommandLine(ctx context.Context, id model.VMID, snapshot string) ([]string, error)
}

// GuestRows are the guests of one node. Where nothing differs a list has the same value as the list before, so that what was made of it once stays with it.
type GuestRows struct {
	Guests []model.Guest // nobody changes them
	// Encoded is reserved for the server, which caches the JSON encoding of Guests here.
	Encoded atomic.Value
}
