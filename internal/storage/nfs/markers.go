package nfs

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"path"
	"strings"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs3"
)

const markerDir = "/.sauh"

// Markers is dir.Driver.Markers on the mounted export.
func (d *Driver) Markers(ctx context.Context, prefix string) (map[string][]byte, error) {
	return d.callMounted(ctx, func() (map[string][]byte, error) { return d.files.Markers(ctx, prefix) })
}

// SetMarker is dir.Driver.SetMarker on the mounted export.
func (d *Driver) SetMarker(ctx context.Context, name string, value []byte) error {
	return d.callMountedNoResult(ctx, func() error { return d.files.SetMarker(ctx, name, value) })
}

// Markers implements storage.MarkerStore, with the same files as a node that mounts the export.
func (d *Direct) Markers(ctx context.Context, prefix string) (map[string][]byte, error) {
	group, _ := path.Split(prefix)
	markers := map[string][]byte{}
	err := d.withConn(ctx, func(f *nfs3.FS) error {
		files, err := f.ReadDir(ctx, path.Join(markerDir, group))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return d.storageError("", err)
		}
		for _, info := range files {
			name := group + info.Name
			if !strings.HasPrefix(name, prefix) || strings.HasPrefix(info.Name, ".") || !info.Mode.IsRegular() {
				continue
			}
			file, err := f.Open(ctx, path.Join(markerDir, name))
			if err == nil {
				markers[name], err = io.ReadAll(io.NewSectionReader(file, 0, storage.MaxMarker))
			}
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return d.storageError("", err)
			}
		}
		return nil
	})
	return markers, err
}

// SetMarker implements storage.MarkerStore.
func (d *Direct) SetMarker(ctx context.Context, name string, value []byte) error {
	return d.withConn(ctx, func(f *nfs3.FS) error {
		return d.storageError("", replaceFile(ctx, f, path.Join(markerDir, name), value))
	})
}

func replaceFile(ctx context.Context, f *nfs3.FS, name string, value []byte) error {
	if err := mkdirAll(ctx, f, path.Dir(name)); err != nil {
		return err
	}
	part := path.Join(path.Dir(name), "."+partName())
	if err := f.Create(ctx, part, 0o600); err != nil {
		return err
	}
	file, err := f.Open(ctx, part)
	if err == nil {
		_, err = file.WriteAt(value, 0)
	}
	if err == nil {
		err = f.Rename(ctx, part, name)
	}
	if err != nil {
		_ = f.Remove(ctx, part) // the first error is the one to report
	}
	return err
}
