package backup

import (
	"context"
	"io"
	"iter"
	"os"
)

// Target is an open backup location. Several processes on several nodes may use one location at a time.
//
// Methods report their progress with storage.Progress, and to the user with [Logf]. They return model.ErrNotFound for
// an unknown name, storage.ErrNoSpace, model.ErrUnavailable and ErrCorrupt.
type Target interface {
	// List returns the complete backups, in no particular order.
	List(ctx context.Context) ([]Info, error)
	// Write creates a backup, unless [Confirm] fails. It returns model.ErrExists if the guest already has a backup with
	// the same time.
	Write(ctx context.Context, src Source, o WriteOptions) (Result, error)
	// Manifest reads little more than the configuration.
	Manifest(ctx context.Context, name string) (Manifest, error)
	// Read passes the data of a backup to dst. It returns nil only if the whole backup is intact, including the disks
	// that dst omits. An empty dst therefore verifies the backup.
	Read(ctx context.Context, name string, dst Destination) error
	Annotate(ctx context.Context, name string, a Annotation) error
	// Delete returns model.ErrBusy for a backup that has Info.Protected set.
	Delete(ctx context.Context, name string) error
	// Maintain frees the space of deleted and interrupted backups. It is safe while others write and read. The caller
	// ensures that only one node runs it at a time.
	Maintain(ctx context.Context) error
	Close() error
}

// WriteOptions are the settings of a new backup.
type WriteOptions struct {
	// Compression is "zstd", "gzip", "lzo" or "" for none. A repository always compresses.
	Compression string
	// Threads is the number of compression threads; 0 lets the target decide.
	Threads   int
	Notes     string
	Protected bool
	// Identity becomes Info.Identity.
	Identity string
}

// Source is what a new backup contains.
type Source struct {
	Manifest
	// Images has the content of each of Disks, by device. A target uses one at a time. It may get ErrDiscarded if it
	// does not read them in ascending order.
	Images map[string]Image
	// Tree is a container's files. It replaces Images, and is required for a container's archive.
	Tree *Tree
}

// Extent is a range of an image, in bytes.
type Extent struct {
	Offset, Length int64
	// Zero means that a changed range is known to read as zeroes.
	Zero bool
}

// Image is a disk that does not change while it is read. It is not safe for concurrent use, but ReadAt may be called
// during an iteration. Extents ascend and do not overlap.
type Image interface {
	io.ReaderAt
	// Data yields the ranges that may contain something other than zeroes.
	Data() iter.Seq2[Extent, error]
	// Base returns the Disk.Mark of the earlier backup to which Changes is relative, or "" if changes are not tracked.
	// A target that has no intact backup with that mark and the same size must read all Data.
	Base() string
	// Changes yields the ranges that were written since Base.
	Changes() iter.Seq2[Extent, error]
}

// Tree is the root directory of a container, with its volumes mounted below it. Owners are not shifted.
type Tree struct {
	Root *os.File `json:"-"`
	// Exclude are patterns in the syntax of vzdump's exclude-path. They apply to a backup only.
	Exclude []string
	// IgnoreErrors makes a restore log and skip the files that it cannot create. A corrupt backup and a full volume
	// are still errors.
	IgnoreErrors bool
}

// Destination receives the data of a backup.
type Destination struct {
	// Disks are images that read as zeroes and are at least as large as the disks in the backup, by device. Zeroes
	// need not be written. The writers are not safe for concurrent use.
	Disks map[string]io.WriterAt
	// Tree receives the files of a backup that has a tree.
	Tree *Tree
}

type logKey struct{}

// WithLog makes [Logf] call logf.
func WithLog(ctx context.Context, logf func(format string, args ...any)) context.Context {
	return context.WithValue(ctx, logKey{}, logf)
}

// Logf adds a line to the log of the task that ctx belongs to, if there is one.
func Logf(ctx context.Context, format string, args ...any) {
	if logf, ok := ctx.Value(logKey{}).(func(string, ...any)); ok {
		logf(format, args...)
	}
}
