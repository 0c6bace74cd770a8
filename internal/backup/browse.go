package backup

import (
	"context"
	"errors"
	"io"

	"sauh.dev/sauh/internal/core/model"
)

// ErrClosed means that a [Browser] no longer works, so the backup must be opened again.
var ErrClosed = errors.New("the backup is no longer open")

// Browser reads single files of one backup. It is safe for concurrent use.
//
// A path is absolute and clean, and may contain any byte but NUL. Symbolic links are never followed. The first call can
// take minutes; all calls report their progress with storage.ResetStallTimeout. Errors: model.ErrNotFound,
// model.ErrInvalid for what cannot be read, model.ErrUnavailable, ErrCorrupt and ErrClosed.
type Browser interface {
	Stat(ctx context.Context, path string) (Entry, error)
	// List returns the entries of a directory, ordered by name. For another file, it returns one entry named ".".
	List(ctx context.Context, path string) ([]Entry, error)
	// Download writes a file or a directory to w. After an error, what has been written must not be used.
	Download(ctx context.Context, path string, format Packing, w io.Writer) error
	Close() error
}

// BrowseOptions are the settings of the appliance, which is the VM that reads the file systems in a backup's disks.
type BrowseOptions struct {
	// Cache is the directory for the appliance's image. Its content may be deleted at any time.
	Cache string
	// User runs the appliance. No other process may have this user.
	User uint32
	// Cgroup is an existing cgroup for the appliance, or "".
	Cgroup string
	// Emulate runs the appliance without KVM.
	Emulate bool
}

// Entry is a file in a backup.
type Entry struct {
	// Name is chosen by the guest, and need not be UTF-8.
	Name string
	Type EntryType
	// Size is that of a regular file, in bytes.
	Size int64
	// Modified is in Unix seconds, and 0 if it is not known.
	Modified int64
	// FileSystem is the type of a FileSystem entry, such as "ext4".
	FileSystem string
}

// EntryType is the kind of an Entry. The values are those of Proxmox VE's API.
type EntryType string

// The types of entries. The root of a backup in a repository has only FileSystem entries.
const (
	RegularFile EntryType = "f"
	Directory   EntryType = "d"
	FileSystem  EntryType = "v"
	Symlink     EntryType = "l"
	BlockDevice EntryType = "b"
	CharDevice  EntryType = "c"
	NamedPipe   EntryType = "p"
	Socket      EntryType = "s"
)

// IsDir reports whether an entry of this type can be listed.
func (t EntryType) IsDir() bool { return t == Directory || t == FileSystem }

// Packing is the archive format of a download. Its value is the extension that is added to the file name.
type Packing string

// The formats of downloads.
const (
	// Plain is the content of a regular file.
	Plain Packing = ""
	// Zip has directories, regular files and symbolic links. A hard link becomes a copy.
	Zip Packing = ".zip"
	// Tar also keeps owners, hard links, devices and extended attributes.
	Tar Packing = ".tar.zst"
)

// MaxEntries is the size of the largest directory that a Browser lists. The agent (Sauh's per-node service) holds a
// listing in memory.
const MaxEntries = 100_000

// TooManyEntries is the error for a directory that has more than MaxEntries.
func TooManyEntries(dir string) error {
	return model.Errorf(model.ErrInvalid, "directory %q has more than %d entries; download the whole directory, or a "+
		"file in it with `sauh backup files`", dir, MaxEntries)
}

// NoSuchEntry is the error for a path that a backup does not have.
func NoSuchEntry(path string) error {
	return model.Errorf(model.ErrNotFound,
		"%q does not exist in the backup; list its parent directory to see the names",
		path)
}

// DiskReader reads a disk of a backup at any offset. It is safe for concurrent use.
type DiskReader struct {
	Disk
	io.ReaderAt
}
