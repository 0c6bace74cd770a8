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
	Pool   string // the guest's pool; "" for none
	// HAManaged adds the guest's HA resource once the guest exists.
	HAManaged bool
	// Container makes the guest a container. Params then has a container's keys ("rootfs": "nas:4" allocates 4 GiB).
	Container *ContainerSource
	// Format is that of a container's new volumes: raw, qcow2, [FormatAuto], or "" for each storage's default.
	Format string
}

// FormatAuto requests the format that supports snapshots, unless the storage's configuration names a format.
const FormatAuto = "auto"

// DestroyRequest holds the options for destroying a guest and its volumes.
type DestroyRequest struct {
	// Purge first removes the guest from HA, if nothing else prevents its destruction. Without it, an HA resource is
	// refused.
	Purge bool
	// Unreferenced also deletes volumes that belong to the guest but are missing from its configuration.
	Unreferenced bool
	// SkipLock destroys a guest whose configuration has a lock. It does not interrupt a running operation.
	SkipLock bool
	// Force stops a running guest first, if nothing else prevents its destruction.
	Force bool
}

// Guests acts on guests of this node. Methods that return a UPID have started a task.
type Guests interface {
	// List returns all guests of the cluster. Guests of unresponsive nodes have the status "unknown".
	List(ctx context.Context) ([]model.Guest, error)
	// PollRunState queries all nodes for their guests' run state, and returns a cheaper List for frequent callers. That
	// function combines the current configuration with the polled state, and polls a node again only if one of its
	// guests' configurations has changed since.
	PollRunState(ctx context.Context) func(context.Context) []*GuestRows
	// Changed returns a number that changes with every configuration change.
	Changed() int64
	// ListLocal returns this node's guests.
	ListLocal(ctx context.Context) ([]model.Guest, error)
	// Owner returns the node that owns the guest's configuration, even without quorum.
	Owner(ctx context.Context, id model.VMID) (string, error)
	// Kind returns the kind of any node's guest, also without quorum. It is model.VM for an ID that no guest has.
	Kind(id model.VMID) model.GuestKind
	// NextID returns an ID that no guest has had, as far as the cluster's etcd and this node's storages show.
	NextID(ctx context.Context) (model.VMID, error)
	// MayHaveExisted reports whether a guest with this ID may have been deleted. It has false positives; see
	// model.DeletedKey.
	MayHaveExisted(id model.VMID) bool
	Get(ctx context.Context, id model.VMID) (model.Guest, error)
	Config(ctx context.Context, id model.VMID) (GuestConfig, error)
	Create(ctx context.Context, r CreateGuestRequest) (upid string, err error)
	Destroy(ctx context.Context, id model.VMID, r DestroyRequest) (upid string, err error)
	Migrate(ctx context.Context, id model.VMID, r MigrateRequest) (upid string, err error)
	// Console connects to port, which is "display", "serial0" to "serial3", or a container's "tty". The caller closes
	// the connection. The display uses RFB without authentication.
	Console(ctx context.Context, id model.VMID, port string) (io.ReadWriteCloser, error)
}

// PowerRequest holds the options of a power operation. The zero value selects the defaults.
type PowerRequest struct {
	// Timeout is how long the guest has to shut down or, for Stop, how long QEMU has to exit. 0 selects the configured
	// value, or else one minute.
	Timeout time.Duration
	// Force makes Shutdown stop the guest after the timeout, or immediately if it is paused.
	Force bool
	// Overrule makes Stop abort the guest's shutdowns in progress.
	Overrule bool
	// SkipLock ignores the lock in the guest's configuration.
	SkipLock bool
	// Debug makes Start copy LXC's full start log to the task log.
	Debug bool
}

// Power controls the power state of this node's guests. Each method starts a task and returns its ID.
type Power interface {
	Start(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Shutdown requests a clean shutdown through the guest agent if there is one, and otherwise with the power button.
	Shutdown(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Stop powers the guest off immediately.
	Stop(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reboot shuts the guest down and starts it again, so that pending changes take effect.
	Reboot(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Reset presses the reset button: the guest reboots in the same process.
	Reset(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	// Suspend pauses the guest and keeps it in memory; Resume continues it.
	Suspend(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
	Resume(ctx context.Context, id model.VMID, r PowerRequest) (upid string, err error)
}

// GuestImport adopts guests whose configuration files and disks already exist.
type GuestImport interface {
	// CheckImport reports the effect of importing a configuration file on this node. It changes nothing.
	CheckImport(ctx context.Context, id model.VMID, file []byte) (ImportCheck, error)
	// ImportGuest stores the configuration under this node, with the changes that CheckImport reports. It refuses if
	// CheckImport finds a problem.
	ImportGuest(ctx context.Context, id model.VMID, file []byte) error
}

// ImportCheck lists what prevents a guest's import and, in Losses, which of its settings would have no effect in Sauh.
type ImportCheck struct {
	Problems []string       `json:"problems"` // messages for users; any problem prevents the import
	Losses   []pveconf.Loss `json:"losses"`
	Notes    []string       `json:"notes,omitempty"` // changes that lose nothing, and what could not be checked
}

// Monitor gives users access to the QEMU monitor of this node's guests.
type Monitor interface {
	// SendKeys presses and releases a combination of QEMU key names, such as "ctrl", "alt", "delete".
	SendKeys(ctx context.Context, id model.VMID, keys []string) error
	// Screenshot captures the guest's first display as a PNG.
	Screenshot(ctx context.Context, id model.VMID) ([]byte, error)
	// Monitor runs a human monitor (HMP) command and returns its output.
	Monitor(ctx context.Context, id model.VMID, line string) (string, error)
	// CommandLine returns the QEMU command for the guest's current configuration, or for that of a snapshot.
	CommandLine(ctx context.Context, id model.VMID, snapshot string) ([]string, error)
}

// GuestRows are the guests of one node. Successive lists return the same value while nothing has changed, so that data
// derived from it can be cached in it.
type GuestRows struct {
	Guests []model.Guest // read-only
	// Encoded is reserved for the server, which caches the JSON encoding of Guests here.
	Encoded atomic.Value
}
