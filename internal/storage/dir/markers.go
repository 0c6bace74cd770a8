package dir

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

func (d *Driver) markerPath(name string) string { return filepath.Join(d.cfg.Path, ".sauh", name) }

// Markers implements storage.MarkerStore.
func (d *Driver) Markers(ctx context.Context, prefix string) (map[string][]byte, error) {
	return d.call(ctx, "Markers", func() (map[string][]byte, error) {
		group, _ := path.Split(prefix)
		// An NFS client remembers that a directory is missing until it revalidates the parent, which listing does.
		var files []fs.DirEntry
		for _, dir := range []string{d.cfg.Path, d.markerPath(""), d.markerPath(group)} {
			var err error
			if files, err = readDirIfExists(dir); err != nil {
				return nil, d.unavailable(err)
			}
		}
		markers := map[string][]byte{}
		for _, file := range files {
			name := group + file.Name()
			if !strings.HasPrefix(name, prefix) || strings.HasPrefix(file.Name(), ".") || !file.Type().IsRegular() {
				continue
			}
			value, err := readMarker(d.markerPath(name))
			if errors.Is(err, fs.ErrNotExist) {
				continue
			}
			if err != nil {
				return nil, d.unavailable(err)
			}
			markers[name] = value
		}
		return markers, nil
	})
}

func readMarker(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, storage.MaxMarker))
}

// SetMarker implements storage.MarkerStore.
func (d *Driver) SetMarker(ctx context.Context, name string, value []byte) error {
	_, err := d.call(ctx, "SetMarker", func() (struct{}, error) {
		if err := sys.WriteFile(d.markerPath(name), value); err != nil {
			return struct{}{}, d.unavailable(err)
		}
		return struct{}{}, nil
	})
	return err
}
