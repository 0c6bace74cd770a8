package archive

import (
	"archive/tar"
	"context"
	"fmt"
	"io"
	"os"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/core/model"
)

// Files is a container's archive, for reading single files.
type Files struct {
	dir    *directory
	volume string
}

// OpenFiles returns model.ErrInvalid for an archive that is not a container's.
func OpenFiles(dir, volume string) (Files, error) {
	f := Files{&directory{path: dir}, volume}
	a, err := f.dir.find(volume)
	if err == nil && a.typ != backup.Container {
		err = model.Errorf(model.ErrInvalid, "%s is not a container's archive, and a VMA archive can only be read as "+
			"a whole; restore it to a new VM with `sauh backup restore`, or back up VMs to a repository", a.file)
	}
	return f, err
}

// Version changes when the archive is replaced or modified.
func (f Files) Version() (string, error) {
	a, err := f.dir.find(f.volume)
	if err != nil {
		return "", err
	}
	stat, err := os.Stat(f.dir.join(a.file))
	if err != nil {
		return "", f.dir.explain(err)
	}
	return fmt.Sprint(stat.Size(), stat.ModTime().UnixNano()), nil
}

// Scan is tree.Scan for the archive. If it returns nil, the whole archive matches its checksums.
func (f Files) Scan(ctx context.Context, visit func(h *tar.Header, content io.Reader) error) error {
	a, err := f.dir.find(f.volume)
	if err != nil {
		return err
	}
	return f.dir.readAll(ctx, a, func(plain io.Reader) error { return tree.Scan(ctx, plain, visit) })
}
