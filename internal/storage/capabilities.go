package storage

import (
	"context"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// Backends differ in what they support, so each optional capability is a small interface. A caller that needs one
// checks the driver for it, and suggests an alternative if it is missing. The storagetest suite tests every capability
// that a driver has.

// Maker identifies the component that creates and deletes a volume's snapshots while QEMU has the volume open.
type Maker int

// The driver always handles the snapshots of a volume that is not open.
const (
	// ByDriver means the driver, at any time. A consistent snapshot of several volumes requires pausing the guest.
	ByDriver Maker = iota
	// ByQEMU means only that QEMU process, because the snapshots are part of the image that it writes.
	ByQEMU
)

// FormatError refuses a snapshot of a volume that could have one as qcow2. It is model.ErrInvalid.
type FormatError struct {
	VMID   model.VMID
	Volume string
	Why    string
}

func (e *FormatError) Error() string {
	return fmt.Sprintf("%s is a raw image and %s, so snapshots are not possible: convert it to qcow2", e.Volume, e.Why)
}

// Is makes errors.Is(err, model.ErrInvalid) true.
func (e *FormatError) Is(target error) bool { return target == model.ErrInvalid }

// Snapshotter is a Driver that supports snapshots. A snapshot is deleted with its volume. Its name follows the API's
// rule: a letter followed by letters, digits, '-' and '_'.
type Snapshotter interface {
	// SnapshotMaker returns model.ErrInvalid, with a remedy, for a volume that cannot have snapshots. The error is a
	// [FormatError] if the format is the reason.
	SnapshotMaker(ctx context.Context, volid string) (Maker, error)
	// Snapshots lists the names of a volume's snapshots, oldest first. It includes those created by other programs,
	// which may have any name.
	Snapshots(ctx context.Context, volid string) ([]string, error)
	// Snapshot returns ErrExists, ErrInUse, and ErrNoSpace; nothing is left behind on an error.
	Snapshot(ctx context.Context, volid, name string) error
	// DeleteSnapshot is idempotent: a missing snapshot is not an error. Errors: ErrInUse.
	DeleteSnapshot(ctx context.Context, volid, name string) error
	// Rollback restores the volume's content and size from a snapshot, and keeps all snapshots. A backend that can only
	// roll back to the newest snapshot returns ErrInUse and names the newer ones. Rollback is idempotent, so an
	// interrupted call can be retried. Errors: ErrNotFound, ErrInUse.
	Rollback(ctx context.Context, volid, name string) error
}

// SnapshotPreparer is a Snapshotter that can do most of a snapshot's work while the volume is still being written.
type SnapshotPreparer interface {
	// PrepareSnapshot returns a context with which one Snapshot of the volume is fast, until release is called. If it
	// cannot prepare anything, that is ctx.
	PrepareSnapshot(ctx context.Context, volid string) (prepared context.Context, release func())
}

// NewestOnly is a Snapshotter that can only roll back to a volume's newest snapshot.
type NewestOnly interface{ RollsBackToNewestOnly() }

// Fileless is a Driver whose attachments are all of [KindClient].
type Fileless interface{ HasNoFiles() }

// ClientTracker is a Driver whose server knows which clients have a volume open, and can block those of a fenced node.
type ClientTracker interface {
	// Watched reports whether a working client has the volume open for writing. Errors: ErrNotFound, ErrUnavailable.
	Watched(ctx context.Context, volid string) (bool, error)
	// BreakLock blocks the holder of the volume's lock and removes the lock, if the holder is at one of the IP
	// addresses that fenced returns. It calls fenced after it has read the lock, so a node that rejoins keeps its new
	// locks.
	BreakLock(ctx context.Context, volid string, fenced func() []string) error
}

// Lockless reports whether a driver cannot detect that a guest has a volume open, because neither the node's kernel nor
// the storage's server knows.
func Lockless(d Driver) bool {
	_, fileless := d.(Fileless)
	_, tracks := d.(ClientTracker)
	return fileless && !tracks
}

// Resizer is a Driver that can grow volumes.
type Resizer interface {
	// Resize grows a volume; the new part reads as zeroes. If open is set, QEMU has the volume open and receives
	// block_resize afterwards, so the driver only does what QEMU cannot. Errors: model.ErrInvalid for a smaller size,
	// ErrInUse, ErrNoSpace.
	Resize(ctx context.Context, volid string, size int64, open bool) error
}

// Cloner is a Driver that creates linked clones, which share their content with a base volume.
type Cloner interface {
	// MakeBase turns a volume into a read-only base volume with a new name. It is idempotent, also under the old name,
	// so an interrupted call can be retried. Errors: ErrInUse, and model.ErrInvalid for a volume with snapshots.
	MakeBase(ctx context.Context, volid string) (Volume, error)
	// Clone creates a copy-on-write clone of a base. Size 0 means the base's size. It returns the errors of Allocate,
	// and model.ErrInvalid if volid is not a base. Deleting a base that has clones fails with ErrInUse.
	Clone(ctx context.Context, volid string, a Allocation) (Volume, error)
}

// Source is an image that qemu-img and QEMU can read on this node. For a [Subvolume], File is its directory, and
// [Copier.Copy] refuses it.
type Source struct {
	File     string // a path, or a QEMU file name such as "rbd:pool/image"
	Format   Format
	Snapshot string // the internal snapshot to read; "" for the current state
	Size     int64  // virtual size in bytes, as of the snapshot
	Used     int64  // upper bound in bytes on the space that a copy needs; 0 if unknown
	// Files lists the local files that hold the image's data, or directories that contain nothing else of value. The
	// reader may open only these, because anyone who can write to File could point its header at other files, even
	// during the read. A raw image has no header and needs no list.
	Files []string
	// Chain, if not empty, is File followed by the paths of its backing files, whose extensions give their formats. It
	// overrides the backing files that the headers name.
	Chain []string
}

// Copier is a Driver whose volumes can be copied, also to other storages.
type Copier interface {
	// Source describes how to read a volume or one of its snapshots. The result is valid until release is called.
	// Errors: ErrNotFound.
	Source(ctx context.Context, volid, snapshot string) (src Source, release func(), err error)
	// Copy creates a volume with the content of src, grown to a.Size if that is larger. It returns ErrInUse if QEMU is
	// writing to the image, unless src is a snapshot. Other errors are those of Allocate.
	Copy(ctx context.Context, a Allocation, src Source) (Volume, error)
}

// Sender is a Driver that can transfer volumes to other nodes in their native format, including their snapshots.
type Sender interface {
	// Send streams a volume that no process has open. It announces the length of the stream with [ExpectBytes], if it
	// can estimate that. Errors: model.ErrInvalid for a volume that is not self-contained, ErrInUse, ErrNotFound.
	Send(ctx context.Context, volid string, to io.Writer) error
	// Receive creates a volume of the same format from the output of Send. A truncated stream leaves nothing behind.
	// Errors are those of Allocate.
	Receive(ctx context.Context, a Allocation, from io.Reader) (Volume, error)
}

// PartRemover is a Driver that keeps incomplete images (part files) in a directory per guest. Without RemoveParts,
// those left by a crash would be removed only when that guest gets another volume.
type PartRemover interface {
	// RemoveParts deletes the incomplete images of a guest, so that any copy to them fails. It touches no volume.
	RemoveParts(ctx context.Context, id model.VMID) error
}

// Identifier is a Driver that can distinguish a volume from a later one with the same name.
type Identifier interface {
	// Identity returns a string that does not change when the volume is written, and that no other volume has had under
	// this ID. It is "" if the storage offers none. Errors: ErrNotFound, ErrUnavailable.
	Identity(ctx context.Context, volid string) (string, error)
}

// Probed is a Driver whose storage is checked continuously by a probe process. The node's health monitor runs one per
// storage.
type Probed interface {
	// Place returns the location of the storage, such as "zfs:tank", in the form that the Probe function of the
	// driver's package accepts.
	Place() string
}

// WriteChecker is a Driver whose storage may be readable but not writable. The check runs when the storage is added, so
// that the first guest does not discover the problem.
type WriteChecker interface {
	// CheckWritable writes a small object and removes it. On failure it returns model.ErrUnavailable and names what is
	// missing.
	CheckWritable(ctx context.Context) error
}
