package storage

import (
	"context"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// What a driver can do beside holding volumes stands in small interfaces of their own, because back ends differ in it: whoever needs one asks
// the driver for it, and says in one sentence what else can be done where it is missing. The suite in storagetest tries each that a driver has.

// Maker says who makes and deletes the snapshots of a volume while a QEMU has it open.
type Maker int

// The makers. What nobody has open is always the driver's.
const (
	// ByDriver: the driver, at any time. The guest must stand still meanwhile if several volumes are to be of one moment.
	ByDriver Maker = iota
	// ByQEMU: that QEMU alone, since snapshots are part of the image that it writes.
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

// Snapshotter is a Driver whose volumes can be kept as they are at a moment. A snapshot belongs to its volume and goes with it; its name
// is one as the API takes it, a letter and then letters, digits, '-' and '_'.
type Snapshotter interface {
	// SnapshotMaker returns model.ErrInvalid for a volume that can have no snapshots, [FormatError] if its format is the reason; the sentence says what to do.
	SnapshotMaker(ctx context.Context, volid string) (Maker, error)
	// Snapshots lists a volume's snapshots by name, the oldest first; also those that other programs made, whose names may be of any kind.
	Snapshots(ctx context.Context, volid string) ([]string, error)
	// Snapshot returns ErrExists, ErrInUse, and ErrNoSpace; nothing is left behind on an error.
	Snapshot(ctx context.Context, volid, name string) error
	// DeleteSnapshot is idempotent: one that is not there is deleted. ErrInUse.
	DeleteSnapshot(ctx context.Context, volid, name string) error
	// Rollback gives the volume the content and the size that it had; the snapshot stays, and so do the others. A back end that can only go back
	// to the newest snapshot refuses with ErrInUse and names those in the way. Twice is once, so one that was cut short is repeated. ErrNotFound, ErrInUse.
	Rollback(ctx context.Context, volid, name string) error
}

// NewestOnly is a Snapshotter that goes back to the newest snapshot of a volume alone: later ones are in the way.
type NewestOnly interface{ GoesBackToNewestOnly() }

// Fileless is a Driver whose volumes the node itself cannot open: QEMU reaches them by a client of its own, and other programs do not.
type Fileless interface{ HasNoFiles() }

// Resizer is a Driver whose volumes grow.
type Resizer interface {
	// Resize makes a volume larger, with zeroes at its end. With open a QEMU has it open and is told the new size afterwards (block_resize): the
	// driver then does only what QEMU cannot do by itself. A smaller size is model.ErrInvalid. ErrInUse, ErrNoSpace.
	Resize(ctx context.Context, volid string, size int64, open bool) error
}

// Cloner is a Driver that makes volumes which share their content with a base.
type Cloner interface {
	// MakeBase turns a volume into a base, which has another name and which nothing may write any more. It is idempotent, also under the old
	// name: one that was cut short is repeated. ErrInUse; model.ErrInvalid for a volume with snapshots.
	MakeBase(ctx context.Context, volid string) (Volume, error)
	// Clone makes a volume that has a base's content and keeps only what is written to it. Size 0 is the base's. Errors as Allocate, and
	// model.ErrInvalid if volid is no base. A base is not deleted while it has clones: ErrInUse.
	Clone(ctx context.Context, volid string, a Allocation) (Volume, error)
}

// Source is an image that qemu-img and QEMU can read on this node.
type Source struct {
	File     string // a path, or what QEMU takes in its place, such as "rbd:pool/image"
	Format   Format
	Snapshot string // the snapshot inside the image to read; "" is the image as it is
	Size     int64  // bytes that a guest sees, then
	Used     int64  // bytes that a copy takes at most; 0 if nobody knows
	// Files are those of this node that File has its data in, or directories with nothing else of worth. Whoever can write to File could have its header name
	// others, also while it is read, so it is read with these alone. A raw image has no header, and needs none.
	Files []string
	// Chain, unless it is empty, is File followed by the paths of its backing files, whose extensions give their formats.
	// These are read, whichever backing files the headers name by then.
	Chain []string
}

// Copier is a Driver whose volumes can be copied, also to other storages.
type Copier interface {
	// Source says how to read a volume, or one of its snapshots, until release is called. ErrNotFound.
	Source(ctx context.Context, volid, snapshot string) (src Source, release func(), err error)
	// Copy makes a volume with the content of src, larger if a.Size is. An image that a QEMU writes to gives ErrInUse, unless it is read at a
	// snapshot. Errors otherwise as Allocate.
	Copy(ctx context.Context, a Allocation, src Source) (Volume, error)
}

// Sender is a Driver whose volumes go to other nodes as they are, with the snapshots inside them.
type Sender interface {
	// Send writes a volume that no process has open. model.ErrInvalid for one that is not whole by itself; ErrInUse, ErrNotFound.
	// It announces the length of the stream with [Expect], if it can estimate that.
	Send(ctx context.Context, volid string, to io.Writer) error
	// Receive makes a volume of the same format from what Send has written. Errors as Allocate; a stream that breaks off leaves nothing behind.
	Receive(ctx context.Context, a Allocation, from io.Reader) (Volume, error)
}

// PartRemover is a Driver that keeps the incomplete images of each guest apart, and would otherwise remove what a crash
// has left only when that guest gets another volume.
type PartRemover interface {
	// RemoveParts deletes the incomplete images of a guest, so that any copy to them fails. It touches no volume.
	RemoveParts(ctx context.Context, id model.VMID) error
}

// Identifier is a Driver that can tell a volume from a later one of the same name.
type Identifier interface {
	// Identity returns a text that stays the same while the volume is written, and that no other volume has had under
	// this ID. It is "" if the storage offers none. ErrNotFound, ErrUnavailable.
	Identity(ctx context.Context, volid string) (string, error)
}

// Probed is a Driver whose storage is tried by a process of its own, all the time: whoever looks after this node's health has one for each storage.
type Probed interface {
	// Place names the storage for the function Probe of the driver's package, "zfs:tank" for example.
	Place() string
}

// Tried is a Driver whose storage may be read and yet not written, which is found out when somebody adds it rather than with the first guest.
type Tried interface {
	// TryWriting writes next to nothing and removes it. model.ErrUnavailable, with what is missing.
	TryWriting(ctx context.Context) error
}
