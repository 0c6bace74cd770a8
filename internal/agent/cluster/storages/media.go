package storages

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// CheckCD returns an error if this node cannot put an image into a CD drive. The image is a volume or a path.
func (s Set) CheckCD(ctx context.Context, image string) error {
	switch {
	case image == "none" || image == "cdrom":
		return nil
	case !filepath.IsAbs(image):
		_, err := s.Lookup(ctx, image)
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	_, err := storage.CallOrAbandon(ctx, func() (os.FileInfo, error) {
		return os.Stat(image)
	}, func(cause error) error {
		return storage.Unreachablef("%s is unreachable: %v", image, cause)
	})
	if errors.Is(err, fs.ErrNotExist) {
		return model.Errorf(model.ErrNotFound, "%s does not exist", image)
	}
	return err
}

// ForDryRun returns a set for planning the start of a guest that another node owns. It counts the guest's local disks
// and its cloud-init drive as present, and resolves them to the null device.
func (s Set) ForDryRun(conf *pveconf.Guest) Set {
	s.assumed = map[string]storage.Format{}
	disks := conf.Disks()
	if changes, err := conf.Pending(); err == nil {
		disks = append(disks, changes.Set.Disks()...)
	}
	for _, d := range disks {
		if d.CloudInit() || !d.CDROM && s.LocalReason([]pveconf.Disk{d}) != "" {
			s.assumed[d.Volume] = cmp.Or(storage.Format(d.Format), storage.Raw)
		}
	}
	return s
}

// Assumes reports whether ForDryRun assumes a volume to be present without checking it.
func (s Set) Assumes(volid string) bool { return s.assumed[volid] != "" }
