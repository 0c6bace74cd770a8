// Package storage defines the contract of storage drivers, which hold guests' disks and attach them to a
// node. Each driver has its own package and passes the suite in storagetest. Drivers do not import each other, except
// that those based on a directory (nfs) mount it and delegate the files to dir.
//
// Invariant: a driver never decides which node may write a volume; the node's HA lease (its time-limited permission to
// run HA-managed guests) does. The driver only declares in [Features] whether late writes are possible: writes that
// reach the storage after their guest was frozen or killed. Start reading with [Driver].
package storage

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

var (
	// ErrNotFound means that the volume does not exist.
	ErrNotFound = model.ErrNotFound
	// ErrExists means that a volume with that name already exists.
	ErrExists = model.ErrExists
	// ErrNoSpace means that the storage is full.
	ErrNoSpace = errors.New("no space left on storage")
	// ErrInUse means that another process has the image open (QEMU's image lock).
	ErrInUse = model.ErrBusy
	// ErrUnavailable means that the storage does not respond or is not mounted, or that the volume cannot be used. See
	// ErrUnreachable.
	ErrUnavailable = model.ErrUnavailable
)

// Format is an image format.
type Format string

// The volume formats.
const (
	Raw   Format = "raw"
	QCOW2 Format = "qcow2"
	// Subvolume is no image, but a ZFS file system with a container's files.
	Subvolume Format = "subvol"
)

// The content types that drivers support, as named in storage.cfg.
const (
	Images = "images" // guests' disks and saved memory
	ISO    = "iso"    // CD images, which guests only read
	Import = "import" // foreign disk images from which new disks are created
	// RootDir permits the volumes of containers. They are disk images too, and drivers list them as Images.
	RootDir = "rootdir"
	// Template is an archive from which containers are created.
	Template = "vztmpl"
)

// Volume is one disk image. Its ID is "<storage>:<name>" with name such as "100/vm-100-disk-0.qcow2", "iso/debian.iso"
// or "import/appliance.vmdk".
type Volume struct {
	ID     string     `json:"volid"`
	VMID   model.VMID `json:"vmid,omitempty"` // the owner; 0 if none
	Format Format     `json:"format"`
	Size   int64      `json:"size"` // virtual size in bytes; the file size for an import image
	Used   int64      `json:"used"` // bytes allocated
	// Content is Images, RootDir, ISO, Import or Template.
	Content string `json:"content"`
	// Parent is the ID of a linked clone's base, and "" for other volumes.
	Parent string `json:"parent,omitempty"`
	// Changed is the file's last change in Unix seconds, or 0 if the volume is not a file.
	Changed int64 `json:"ctime,omitempty"`
}

// Capacity is the space of a storage, in bytes.
type Capacity struct {
	Total     int64 `json:"total"`
	Used      int64 `json:"used"`
	Available int64 `json:"avail"`
}

// Features are the properties of a storage that fencing depends on.
type Features struct {
	// Shared means that every node sees the same volumes.
	Shared bool
	// LateWrites means that writes handed to the kernel may still arrive after the node's processes are frozen or dead.
	// Such a node must be reset when its lease expires, unless UserSpace is set.
	LateWrites bool
	// UserSpace means that QEMU is the storage's client, so every write leaves through a socket that the guest's
	// process has created. The guard (the node's self-fencing daemon) can then stop late writes by blocking these
	// sockets.
	UserSpace bool
}

// Allocation is a request for a new volume.
type Allocation struct {
	VMID   model.VMID
	Name   string // "" lets the driver choose vm-<vmid>-disk-<n>
	Format Format // "" is the driver's default
	Size   int64  // bytes; the driver rounds up so that a guest can use all of it
	// Content is the type that the storage must allow: Images or RootDir. If it is "", the driver's [ContentOf]
	// decides.
	Content string

	// The other fields are for Allocate, when QEMU is about to copy a running guest's disk into the volume.

	// DataSize is how many bytes the copy is known to take on a thin storage.
	DataSize int64
	// Mirrored says that a QEMU mirror job writes all Size bytes, including the zeroes. A driver that cannot turn those
	// into holes requires space for all of them, and otherwise fails with the error of [ExplainMirrorNoSpace].
	Mirrored bool
	// SkipZeroing lets the driver leave old data in the first Size bytes. Set it only if no guest can read the volume
	// before the copy is complete, not even after a crash.
	SkipZeroing bool
}

// ExplainMirrorNoSpace adds the reason and the remedies to an ErrNoSpace for the whole size of a mirrored volume.
func ExplainMirrorNoSpace(err error) error {
	if !errors.Is(err, ErrNoSpace) {
		return err
	}
	return fmt.Errorf("%w; on this storage, a raw disk takes its full size if it is copied while its guest runs, "+
		"so you can also stop the guest first", err)
}

// ContentOf returns the content type of a guest's volumes: RootDir for a container, and Images otherwise.
type ContentOf func(model.VMID) string

// For returns the content type of an allocation. If f is nil, the default is Images.
func (f ContentOf) For(a Allocation) string {
	switch {
	case a.Content != "":
		return a.Content
	case f == nil:
		return Images
	}
	return f(a.VMID)
}

// maxThin is the largest volume that may exceed the free space. A larger size is far more likely a mistyped unit, and
// the volume's own metadata could fill the storage.
const maxThin = 256 << 40

// MinFreeSpace is the free space that a storage must have to create a thin volume of size bytes, or to enlarge one to
// it.
func MinFreeSpace(size int64) int64 {
	if size > maxThin {
		return size
	}
	return min(size, 1<<20)
}

// MinFreeSpace is the free space that a storage must have to allocate a as a thin volume.
func (a Allocation) MinFreeSpace() int64 { return max(a.DataSize, MinFreeSpace(a.Size)) }

// UseChecker is a Driver that can detect whether a process has an image open.
type UseChecker interface {
	// CheckUnused returns ErrInUse, ErrNotFound or ErrUnavailable. The result may be stale when it arrives.
	CheckUnused(ctx context.Context, volid string) error
}

// Driver is one configured storage. Calls return within their context's deadline.
type Driver interface {
	Features() Features
	// Allocate creates a volume that reads as zeroes. If that takes time, it reports its [Progress]. Errors: ErrExists,
	// ErrNoSpace, ErrUnavailable, model.ErrInvalid; nothing is left behind on an error.
	Allocate(ctx context.Context, a Allocation) (Volume, error)
	// Import copies an image file of this node into a new volume. Errors as Allocate.
	Import(ctx context.Context, a Allocation, file string) (Volume, error)
	List(ctx context.Context) ([]Volume, error)
	// Delete removes a volume. Errors: ErrNotFound, ErrInUse.
	Delete(ctx context.Context, volid string) error
	Capacity(ctx context.Context) (Capacity, error)
	// Lookup returns the format of a volume that a guest can use, without attaching it. Errors: ErrNotFound,
	// ErrUnavailable, ErrUnreachable if the storage is at fault, and model.ErrInvalid for an import image (see
	// FileStore).
	Lookup(ctx context.Context, volid string) (Format, error)
	// Attach makes a volume accessible on this node. Opening the result opens no other files except the volume's bases.
	// It is idempotent, and attachments are not counted. Errors as Lookup.
	Attach(ctx context.Context, volid string) (Attachment, error)
	// Detach releases what Attach acquired, if anything, and keeps the data. Instead of taking a volume away that is
	// open, or that has been attached or used since idleSince, it returns ErrInUse; see [Attachments]. It is
	// idempotent, and a missing volume is not an error.
	Detach(ctx context.Context, volid string, idleSince time.Time) error
	// FenceMarkerPath returns the path of a node's fence marker, a file that tells the node to fence itself (like SBD's
	// poison pill). The node that takes over its guests writes the fenced node's new epoch (its fencing counter) there,
	// and the fenced node's guard reads it. It returns "" if the storage is not shared or has no files.
	FenceMarkerPath(node string) string
}
