// Package storage is the contract of storage drivers: where guests' disks live
// and what QEMU opens. Each driver stands in a package of its own (dir, …) and passes the
// suite in storagetest. No driver imports another, but for those that are a directory somewhere (nfs): they mount it and leave the files to dir.
//
// Invariant: a driver never decides who may write a volume. That is the lease's
// business; the driver declares in [Features] what it does about late writes. Start
// reading with [Driver].
package storage

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/core/model"
)

var (
	// ErrNotFound: no such volume.
	ErrNotFound = model.ErrNotFound
	// ErrExists: a volume of that name is there already.
	ErrExists = model.ErrExists
	// ErrNoSpace: the storage is full.
	ErrNoSpace = errors.New("no space left on storage")
	// ErrInUse: another process has the image open (QEMU's image lock).
	ErrInUse = model.ErrBusy
	// ErrUnavailable: the storage does not answer or is not mounted, or the volume cannot be used. See ErrAway.
	ErrUnavailable = model.ErrUnavailable
)

// Format of an image.
type Format string

// The formats that drivers know.
const (
	Raw   Format = "raw"
	QCOW2 Format = "qcow2"
)

// The contents of storages that drivers know, by the words of storage.cfg.
const (
	Images = "images" // guests' disks, and their memory
	ISO    = "iso"    // images of CDs, which guests only read
	Import = "import" // images of disks as other programs made them, of which new disks are made
	// RootDir permits the volumes of containers. They are disk images too, and drivers list them as Images.
	RootDir = "rootdir"
	// Template is an archive from which containers are created.
	Template = "vztmpl"
)

// Volume is one disk image. Its ID is "<storage>:<name>" with name such as "100/vm-100-disk-0.qcow2", "iso/debian.iso" or
// "import/appliance.vmdk".
type Volume struct {
	ID     string     `json:"volid"`
	VMID   model.VMID `json:"vmid,omitempty"` // whom it was made for; 0 for what is nobody's
	Format Format     `json:"format"`
	Size   int64      `json:"size"` // bytes that a guest sees; of an image to be imported, those of its file
	Used   int64      `json:"used"` // bytes allocated
	// Content is Images, RootDir, ISO, Import or Template.
	Content string `json:"content"`
	// Parent is the id of the base of which the volume is a clone, "" for any other.
	Parent string `json:"parent,omitempty"`
	// Changed is when its file last changed, in Unix seconds; 0 where there is none.
	Changed int64 `json:"ctime,omitempty"`
}

// Capacity in bytes.
type Capacity struct {
	Total     int64 `json:"total"`
	Used      int64 `json:"used"`
	Available int64 `json:"avail"`
}

// Features declare what the fencing argument needs to know of a storage.
type Features struct {
	// Shared: every node sees the same volumes.
	Shared bool
	// LateWrites: writes that a node handed to the kernel may still arrive after
	// its processes are frozen or dead; such a node must be reset at its deadline, unless UserSpace is set.
	LateWrites bool
	// UserSpace: QEMU is the storage's client, so every write leaves through a socket that the guest's process has
	// created. The guard can then stop late writes by blocking these sockets.
	UserSpace bool
}

// Allocation asks for a new volume.
type Allocation struct {
	VMID   model.VMID
	Name   string // "" lets the driver choose vm-<vmid>-disk-<n>
	Format Format // "" is the driver's default
	Size   int64  // bytes; the driver rounds it up so that a guest can use the whole
	// Content is the type that the storage must allow: Images or RootDir. If it is "", the driver's [ContentOf] decides.
	Content string

	// The other fields are for Allocate, when QEMU is about to copy a running guest's disk into the volume.

	// Data is how many bytes the copy is known to take on a thin storage.
	Data int64
	// Mirrored says that QEMU writes all Size bytes, including the zeroes. A driver that cannot turn those into
	// holes requires space for all of them, and returns [MirrorDoesNotFit] otherwise.
	Mirrored bool
	// Unreadable says that no guest can read the volume before the copy is complete, not even after a crash. A driver
	// then need not clear the first Size bytes.
	Unreadable bool
}

// MirrorDoesNotFit adds the reason and the remedies to an ErrNoSpace for the whole size of a mirrored volume.
func MirrorDoesNotFit(err error) error {
	if !errors.Is(err, ErrNoSpace) {
		return err
	}
	return fmt.Errorf("%w; on this storage, a raw disk takes its full size if it is copied while its guest runs, so you "+
		"can also stop the guest first", err)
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

// ThinNeed is the free space that a storage must have to create a thin volume of size bytes, or to enlarge one to it.
func ThinNeed(size int64) int64 {
	if size > maxThin {
		return size
	}
	return min(size, 1<<20)
}

// ThinNeed is the free space that a storage must have to allocate a as a thin volume.
func (a Allocation) ThinNeed() int64 { return max(a.Data, ThinNeed(a.Size)) }

// UseChecker is a Driver that can say whether a process has an image open.
type UseChecker interface {
	// CheckUnused returns ErrInUse, ErrNotFound, ErrUnavailable. Its answer may be over when it arrives.
	CheckUnused(ctx context.Context, volid string) error
}

// Driver is one configured storage. Calls return within their context's deadline.
type Driver interface {
	Features() Features
	// Allocate creates a volume that reads as zeroes. If that takes time, it reports its [Progress].
	// It returns ErrExists, ErrNoSpace, ErrUnavailable, model.ErrInvalid; nothing is left behind on an error.
	Allocate(ctx context.Context, a Allocation) (Volume, error)
	// Import copies an image file of this node into a new volume. Errors as Allocate.
	Import(ctx context.Context, a Allocation, file string) (Volume, error)
	List(ctx context.Context) ([]Volume, error)
	// Delete returns ErrNotFound, ErrInUse.
	Delete(ctx context.Context, volid string) error
	Capacity(ctx context.Context) (Capacity, error)
	// File returns the path that QEMU opens and the image's format. Through what it returns no other files are opened than bases that the volume shares its content with.
	// ErrNotFound, ErrUnavailable, and ErrAway where it does not come by for the storage's sake; model.ErrInvalid for an image to be imported, see Keeper.
	File(ctx context.Context, volid string) (path string, f Format, err error)
	// Pill returns the path of the file through which a node that was fenced learns it from the
	// storage itself: the one who takes over writes the new epoch there, the guard of a frozen node reads it. "" if not Shared, or without files.
	Pill(node string) string
}
