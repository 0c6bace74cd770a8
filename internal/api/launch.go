package api

import (
	"context"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

// A launch creates and starts a guest from an image in one task. These prefixes mark the lines of its log that clients
// show: one for each step, and the command that logs in to the guest.
const (
	LaunchStepPrefix  = "step: "
	LaunchLoginPrefix = "log in with: "
)

// LaunchLeftover is part of the error of a launch that could not remove its guest.
const LaunchLeftover = "the guest may remain"

// LaunchMayRemain reports whether a guest can exist after its launch has failed with an exit status.
func LaunchMayRemain(status string) bool {
	return strings.HasPrefix(status, "interrupted:") || strings.Contains(status, LaunchLeftover)
}

// The phases of a launch, besides those of the download and of the disks. From PhaseWaitSSH on, a failure no longer
// removes the guest.
const (
	PhaseStart   = "start"
	PhaseWaitSSH = "wait-ssh"
)

// Launched is the response to POST /sauh/launch.
type Launched struct {
	UPID    string     `json:"upid"`
	VMID    model.VMID `json:"vmid"`
	Type    string     `json:"type"` // "qemu" or "lxc"
	Node    string     `json:"node"`
	Storage string     `json:"storage"`
	Network string     `json:"network,omitempty"`
	Pool    string     `json:"pool,omitempty"`
	// User is the account in the guest, or "" if custom user data defines it.
	User string `json:"user,omitempty"`
	// Password is set if the server has generated one. It is stored only as a hash.
	Password string `json:"password,omitempty"`
}

// Launch is a guest to create from an image, with all choices made and all permissions checked.
type Launch struct {
	// Guest omits the image if that comes from the catalog, because such an image has no volume yet.
	Guest CreateGuestRequest
	// Disk is the key of the system disk, which is on Storage and has at least DiskBytes.
	Disk, Storage string
	DiskBytes     int64
	// Volume is the image on a storage. If it is "", Image is taken from the catalog.
	Volume string
	Image  Image
	// Full copies the image even if a linked clone is possible.
	Full bool
	// User is the login account in the guest. PasswordLogin allows it to log in with a password.
	User          string
	PasswordLogin bool
	// Wait limits the wait for the SSH server; 0 skips it.
	Wait time.Duration
	// Forward adds a port forward to the guest's SSH server, as the caller.
	Forward func(ctx context.Context) (host string, port int, err error)
	// Done is called when the task ends, if one was started.
	Done func()
}

// NewGuestNeeds is what the node of a new guest must offer.
type NewGuestNeeds struct {
	Kind             model.GuestKind
	MemoryMiB, Cores int64
	Storage, Network string
	// CPU is the image's lowest CPU level, or "".
	CPU string
	// Exclude maps a node to the reason why it must not be chosen.
	Exclude map[string]string
}

// Launcher creates guests from images, and starts them.
type Launcher interface {
	// FindImage returns model.ErrNotFound, with the names that exist, for an image that the catalog lacks.
	FindImage(ctx context.Context, name string, kind model.GuestKind) (Image, error)
	// Networks lists the applied guest networks.
	Networks() []sdn.Network
	// Place chooses a node. Its error has the reason for each node if none fits.
	Place(needs NewGuestNeeds) (node string, err error)
	// ReserveID reserves the next free ID, and memory on this node, against other launches until release is called.
	ReserveID(ctx context.Context, memoryMiB int64) (id model.VMID, release func(), err error)
	// Launch starts the task on this node.
	Launch(ctx context.Context, l Launch) (upid string, err error)
}
