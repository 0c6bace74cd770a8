package disks

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// ExportRequest describes the export of a disk to a file on this node.
type ExportRequest struct {
	Disk     string
	Snapshot string // "" is the current content, which requires a stopped guest
	File     string // absolute; it must not exist
	Format   string // "raw", "qcow2" or "vmdk"
}

// CheckExport returns an error if the disk cannot be exported.
func (s *Service) CheckExport(ctx context.Context, id model.VMID, r ExportRequest) error {
	_, err := s.planExport(ctx, id, r)
	return err
}

func (s *Service) planExport(ctx context.Context, id model.VMID, r ExportRequest) (d disk, err error) {
	if !slices.Contains([]string{"raw", "qcow2", "vmdk"}, r.Format) {
		return d, model.Invalidf("format", "%q is not a valid export format; use raw, qcow2 or vmdk", r.Format)
	}
	if !filepath.IsAbs(r.File) || filepath.Clean(r.File) != r.File {
		return d, model.Invalidf("file", "%q is not an absolute file path", r.File)
	}
	exists, err := onFile(ctx, r.File, func(context.Context) (bool, error) {
		_, err := os.Lstat(r.File)
		return err == nil, nil
	})
	if err != nil {
		return d, err
	}
	if exists {
		return d, exportExists(r.File)
	}
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return d, err
	}
	if err := checkUnlocked(conf); err != nil {
		return d, err
	}
	if r.Snapshot != "" {
		snap, ok, err := conf.Snapshot(r.Snapshot)
		if err != nil {
			return d, err
		}
		if !ok {
			return d, pveconf.NoSnapshot(r.Snapshot)
		}
		return findDisk(snap.Config, r.Disk)
	}
	if d, err = findDisk(conf, r.Disk); err != nil {
		return d, err
	}
	h, err := s.holderOf(id)
	if err == nil && h != nil {
		err = model.Errorf(model.ErrBusy, "guest %s is running, so the export would be inconsistent; stop it, "+
			"or create a snapshot with `%s snapshot %s NAME` and export it with --snapshot NAME", id,
			conf.Kind().Command(), id)
	}
	return d, err
}

func exportExists(file string) error {
	return model.Errorf(model.ErrExists, "%s already exists and will not be overwritten; choose another name", file)
}

// Export writes a disk's content to a new file, and removes the file after a failure.
func (s *Service) Export(ctx context.Context, id model.VMID, r ExportRequest, logf Logf) error {
	d, err := s.planExport(ctx, id, r)
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseCopy)
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	return s.withCapability(d.volume, "be exported", func(from storage.Copier) error {
		src, release, err := from.Source(ctx, d.volume, r.Snapshot)
		if err != nil {
			return err
		}
		defer release()
		if _, err := onFile(ctx, r.File, func(ctx context.Context) (bool, error) {
			return true, newFile(ctx, r.File)
		}); err != nil {
			return err
		}
		if err := convert(ctx, src, r); err != nil {
			_, rerr := onFile(context.WithoutCancel(ctx), r.File, func(context.Context) (bool, error) {
				return true, os.Remove(r.File)
			})
			return errors.Join(fmt.Errorf("export %s: %w", d.volume, err), rerr)
		}
		logf("exported %s to %s", d.volume, r.File)
		return nil
	})
}

// fileTimeout limits an operation on an export's path, which may be on a hung mount.
const fileTimeout = 10 * time.Second

// onFile calls f, and stops waiting for it if the file's directory does not respond in time, because the guest is
// locked meanwhile. f's context is then cancelled.
func onFile(ctx context.Context, file string, f func(context.Context) (bool, error)) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, fileTimeout)
	defer cancel()
	return storage.CallOrAbandon(ctx, func() (bool, error) { return f(ctx) }, func(cause error) error {
		return model.Errorf(model.ErrUnavailable, "%s is not responding: %v", filepath.Dir(file), cause)
	})
}

// newFile creates the file exclusively. The export cannot use a temporary name, because a vmdk contains its own name.
// If the directory hung until ctx ended, the file is removed again.
func newFile(ctx context.Context, file string) error {
	f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	switch {
	case errors.Is(err, fs.ErrExist):
		return exportExists(file)
	case errors.Is(err, fs.ErrNotExist):
		return model.Invalidf("file", "directory %s does not exist on the guest's node", filepath.Dir(file))
	case err != nil:
		return err
	}
	err = f.Close()
	if ctx.Err() != nil {
		err = errors.Join(ctx.Err(), os.Remove(file))
	}
	return err
}

func convert(ctx context.Context, src storage.Source, r ExportRequest) error {
	option, progress := storage.ConvertProgress(ctx, src.Size)
	err := storage.Convert(ctx, progress, src, r.File, []string{r.File}, option, "-O", r.Format)
	if err != nil {
		return err
	}
	return syncImage(ctx, r.File)
}
