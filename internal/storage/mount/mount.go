// Package mount records the file systems that storage drivers mount, and unmounts those that no storage needs any more.
// It knows no file system type: each driver mounts in its own way.
//
// Invariant: only recorded mounts are unmounted. A share that an administrator mounted can serve a storage too, and is
// left alone. Start reading with [Mounter] and [Records].
package mount

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Mounter is a storage.Driver that mounts its storage.
type Mounter interface {
	// Activate mounts the storage if necessary, and adds a new mount to the node's [Records]. It is idempotent.
	Activate(ctx context.Context) error
	// Mount returns the mount that the storage needs, whether or not it exists.
	Mount() Mount
}

// Mount is a mount as the kernel lists it.
type Mount struct {
	Path   string // the mount point, with symbolic links resolved
	Source string // such as "server:/export"
}

// Kernel is the node's mount table. Tests replace it.
type Kernel interface {
	// Mounts returns the mount table. It touches no mount, so it does not block on an unresponsive server.
	Mounts() ([]*mountinfo.Info, error)
	// Unmount blocks until cached data is written back. It returns unix.EBUSY if a file is open.
	Unmount(path string) error
}

// Host is the real [Kernel].
type Host struct{}

// Mounts implements [Kernel].
func (Host) Mounts() ([]*mountinfo.Info, error) { return mountinfo.GetMounts(nil) }

// Unmount implements [Kernel].
func (Host) Unmount(path string) error { return sys.Unmount(path) }

// Topmost returns the visible mount on a path, or nil.
func Topmost(table []*mountinfo.Info, where string) *mountinfo.Info {
	for _, entry := range slices.Backward(table) {
		if entry.Mountpoint == where {
			return entry
		}
	}
	return nil
}

// Records are the mounts that the drivers of a node have created, in one file each.
type Records struct {
	// Dir must be emptied at boot, when the mounts disappear. If it is "", nothing is recorded or unmounted.
	Dir          string
	Kernel       Kernel
	BlockedCalls *storage.BlockedCalls
}

func (r Records) file(mountPoint string) string {
	return filepath.Join(r.Dir, strings.ReplaceAll(mountPoint[1:], "/", "\\"))
}

// Add records a new mount. If that fails, the mount is later treated as an administrator's.
func (r Records) Add(m Mount) {
	if r.Dir != "" && os.MkdirAll(r.Dir, 0o755) == nil {
		_ = os.WriteFile(r.file(m.Path), []byte(m.Path+"\n"+m.Source+"\n"), 0o600)
	}
}

func read(file string) (Mount, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return Mount{}, err
	}
	where, source, ok := strings.Cut(strings.TrimSuffix(string(text), "\n"), "\n")
	if !ok || !filepath.IsAbs(where) {
		return Mount{}, fmt.Errorf("%s is not a valid mount record", file)
	}
	return Mount{where, source}, nil
}

// UnmountUnused unmounts the recorded mounts that are not in keep. A busy mount is named in the error and remains for
// the next call.
func (r Records) UnmountUnused(ctx context.Context, keep []Mount) error {
	files, err := os.ReadDir(r.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var errs []error
	for _, f := range files {
		m, err := read(filepath.Join(r.Dir, f.Name()))
		if err == nil && !slices.Contains(keep, m) {
			_, err = r.unmount(ctx, m)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Vacate unmounts what occupies a mount point if that is a recorded mount, such as one of the storage's earlier
// configuration. It reports whether it did.
func (r Records) Vacate(ctx context.Context, mountPoint string) (bool, error) {
	if r.Dir == "" {
		return false, nil
	}
	m, err := read(r.file(mountPoint))
	if err != nil {
		return false, nil //nolint:nilerr // then it is an administrator's
	}
	return r.unmount(ctx, m)
}

// unmount removes a mount and its record, unless the mount is busy or covered by another one. It reports whether the
// mount is gone.
func (r Records) unmount(ctx context.Context, m Mount) (bool, error) {
	table, err := r.Kernel.Mounts()
	if err != nil {
		return false, err
	}
	if now := Topmost(table, m.Path); now != nil {
		if path.Clean(now.Source) != path.Clean(m.Source) { // the kernel may list another mount's spelling
			return false, nil
		}
		_, err = storage.CallUnlessHung(ctx, r.BlockedCalls, "unmount "+m.Path, func() (struct{}, error) {
			return struct{}{}, r.Kernel.Unmount(m.Path)
		}, func(cause error) error { return cause })
	}
	switch {
	case errors.Is(err, syscall.EBUSY):
		return false, fmt.Errorf("%s is still mounted on %s because files are open: stop the processes that use them",
			m.Source, m.Path)
	case err != nil:
		return false, fmt.Errorf("%s is still mounted on %s: %w", m.Source, m.Path, err)
	}
	if err := os.Remove(r.file(m.Path)); !errors.Is(err, fs.ErrNotExist) { // a concurrent call may have been faster
		return err == nil, err
	}
	return true, nil
}
