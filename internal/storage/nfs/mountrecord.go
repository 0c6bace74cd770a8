package nfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// This package records each of its mounts in a file, in a directory that disappears at reboot like the mounts. It only
// unmounts recorded mounts: an export that an administrator mounted can serve a storage too, and is left alone.

// mountRecord is a mount that this package created.
type mountRecord struct{ path, source string }

// recordPath returns the record file for a mount point.
func recordPath(dir, path string) string {
	return filepath.Join(dir, strings.ReplaceAll(path[1:], "/", "\\"))
}

// recordMount records a new mount. If that fails, the mount is later treated as an administrator's.
func (d *Driver) recordMount() {
	if d.cfg.RecordDir == "" {
		return
	}
	if err := os.MkdirAll(d.cfg.RecordDir, 0o755); err == nil {
		_ = os.WriteFile(recordPath(d.cfg.RecordDir, d.mountPoint()), []byte(d.mountPoint()+"\n"+d.source+"\n"), 0o600)
	}
}

func readRecord(file string) (mountRecord, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return mountRecord{}, err
	}
	path, source, ok := strings.Cut(strings.TrimSuffix(string(text), "\n"), "\n")
	if !ok || !filepath.IsAbs(path) {
		return mountRecord{}, fmt.Errorf("%s is not a valid mount record", file)
	}
	return mountRecord{path, source}, nil
}

// UnmountUnused unmounts the recorded mounts that belong to no driver in keep. A busy mount is named in the error and
// remains for the next call. recordDir is Config.RecordDir.
func UnmountUnused(ctx context.Context, recordDir string, blocked *storage.BlockedCalls, keep []*Driver) error {
	return unmountUnused(ctx, kernel{}, recordDir, blocked, keep)
}

func unmountUnused(
	ctx context.Context, node system, recordDir string, blocked *storage.BlockedCalls, keep []*Driver,
) error {
	files, err := os.ReadDir(recordDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	kept := map[mountRecord]bool{}
	for _, d := range keep {
		kept[mountRecord{d.mountPoint(), d.source}] = true
	}
	var errs []error
	for _, f := range files {
		file := filepath.Join(recordDir, f.Name())
		m, err := readRecord(file)
		if err == nil && !kept[m] {
			err = m.unmount(ctx, node, file, blocked)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// unmount removes the mount and its record, unless the mount is busy or covered by another one.
func (m mountRecord) unmount(ctx context.Context, node system, recordFile string, blocked *storage.BlockedCalls) error {
	table, err := node.Mounts()
	if err != nil {
		return err
	}
	now, isMounted := mountedOn(table, m.path)
	if !isMounted {
		return os.Remove(recordFile)
	}
	if !now.is(m.source) {
		return nil
	}
	_, err = storage.CallUnlessHung(ctx, blocked, "unmount "+m.path, func() (struct{}, error) {
		return struct{}{}, node.Unmount(m.path)
	}, func(cause error) error { return cause })
	switch {
	case errors.Is(err, syscall.EBUSY):
		return fmt.Errorf("%s is still mounted on %s because files are open: stop the processes that use them",
			m.source, m.path)
	case err != nil:
		return fmt.Errorf("%s is still mounted on %s: %w", m.source, m.path, err)
	}
	return os.Remove(recordFile)
}

// unmountStale unmounts what occupies the mount point if that is a recorded mount of an earlier configuration, and
// reports whether it did.
func (d *Driver) unmountStale(ctx context.Context, now mountEntry) (bool, error) {
	if d.cfg.RecordDir == "" {
		return false, nil
	}
	file := recordPath(d.cfg.RecordDir, d.mountPoint())
	m, err := readRecord(file)
	if err != nil || !now.is(m.source) {
		return false, nil //nolint:nilerr // then it is not this package's
	}
	if err := m.unmount(ctx, d.system, file, d.cfg.BlockedCalls); err != nil {
		return false, storage.Unreachablef("storage %s is not available: %v", d.cfg.Name, err)
	}
	return true, nil
}

func (kernel) Unmount(path string) error { return sys.Unmount(path) }
