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

// What this package has mounted it notes, one file a mount point, in a directory that goes with the node's boot as the mounts do. Only what stands there is ever
// unmounted: an export that a person mounted serves a storage as well, and stays his.

// own is a mount that was noted.
type own struct{ path, source string }

// noteOf is the file for a mount point.
func noteOf(dir, path string) string {
	return filepath.Join(dir, strings.ReplaceAll(path[1:], "/", "\\"))
}

// note notes that the export was mounted just now. A mount without its note stays, as if a person had made it.
func (d *Driver) note() {
	if d.cfg.Notes == "" {
		return
	}
	if err := os.MkdirAll(d.cfg.Notes, 0o755); err == nil {
		_ = os.WriteFile(noteOf(d.cfg.Notes, d.place()), []byte(d.place()+"\n"+d.source+"\n"), 0o600)
	}
}

func readNote(file string) (own, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return own{}, err
	}
	path, source, ok := strings.Cut(strings.TrimSuffix(string(text), "\n"), "\n")
	if !ok || !filepath.IsAbs(path) {
		return own{}, fmt.Errorf("%s is not a valid mount record", file)
	}
	return own{path, source}, nil
}

// Leave unmounts what this package has mounted and none of keep is. One that is in use is named in the error and stays, for the next call. notes is Config.Notes.
func Leave(ctx context.Context, notes string, waits *storage.Waits, keep []*Driver) error {
	return leave(ctx, kernel{}, notes, waits, keep)
}

func leave(ctx context.Context, node system, notes string, waits *storage.Waits, keep []*Driver) error {
	files, err := os.ReadDir(notes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	kept := map[own]bool{}
	for _, d := range keep {
		kept[own{d.place(), d.source}] = true
	}
	var errs []error
	for _, f := range files {
		file := filepath.Join(notes, f.Name())
		m, err := readNote(file)
		if err == nil && !kept[m] {
			err = m.unmount(ctx, node, file, waits)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// unmount takes the mount away, and its note, unless something there is open or another one lies on top of it.
func (m own) unmount(ctx context.Context, node system, note string, waits *storage.Waits) error {
	table, err := node.Mounts()
	if err != nil {
		return err
	}
	now, there := mountedOn(table, m.path)
	if !there {
		return os.Remove(note)
	}
	if !now.is(m.source) {
		return nil
	}
	_, err = storage.WithinOne(ctx, waits, "unmount "+m.path, func() (struct{}, error) {
		return struct{}{}, node.Unmount(m.path)
	}, func(cause error) error { return cause })
	switch {
	case errors.Is(err, syscall.EBUSY):
		return fmt.Errorf("%s is still mounted on %s because files are open: stop the processes that use them", m.source, m.path)
	case err != nil:
		return fmt.Errorf("%s is still mounted on %s: %w", m.source, m.path, err)
	}
	return os.Remove(note)
}

// giveWay unmounts what stands in the way of the export if it is a mount of an earlier configuration, and says whether it did.
func (d *Driver) giveWay(ctx context.Context, now mounted) (bool, error) {
	if d.cfg.Notes == "" {
		return false, nil
	}
	file := noteOf(d.cfg.Notes, d.place())
	m, err := readNote(file)
	if err != nil || !now.is(m.source) {
		return false, nil //nolint:nilerr // then it is not this package's
	}
	if err := m.unmount(ctx, d.system, file, d.cfg.Waits); err != nil {
		return false, storage.Away("storage %s is not available: %v", d.cfg.Name, err)
	}
	return true, nil
}

func (kernel) Unmount(path string) error { return sys.Unmount(path) }
