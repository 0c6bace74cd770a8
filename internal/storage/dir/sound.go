package dir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// A guest's own QEMU writes the header of a qcow2 image. Whatever files that names are opened by whoever opens the image: qemu-img, which is root, or
// the next QEMU. So everything that hands out an image, or works on one, passes here first.

// MaxBases is how many bases may lie above one another.
const MaxBases = 100

// sound refuses a volume that is no regular file, and one whose header, or that of a base above it, names other files than bases of this storage as what
// they are. It reads one header for each.
func (d *Driver) sound(volid, path string, f storage.Format) error {
	_, err := d.lineage(volid, path, f)
	return err
}

// lineage is an image's file and those of the bases above it, which are sound.
func (d *Driver) lineage(volid, path string, f storage.Format) (files []string, err error) {
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() {
		return nil, model.Errorf(storage.ErrUnavailable, "volume %s is not a regular file", volid)
	} else if err != nil {
		return nil, d.volumeError(volid, err)
	}
	for range MaxBases {
		files = append(files, path)
		if f != storage.QCOW2 {
			return files, nil
		}
		h, err := headerOf(path)
		switch {
		case errors.Is(err, storage.ErrHeader):
			return nil, Unsound(volid, path, err.Error())
		case err != nil:
			return nil, d.volumeError(volid, err)
		case h.DataElsewhere:
			return nil, Unsound(volid, path, "it refers to an external data file")
		case h.Backing == "":
			return files, nil
		}
		above, base, ok := d.layout.Base(h)
		if !ok {
			return nil, Unsound(volid, path, fmt.Sprintf("its backing file %q is not a base volume on this storage", h.Backing))
		}
		if err := d.passesFor(volid, path, above, base.Format, h); err != nil {
			return nil, err
		}
		path, f = above, base.Format
	}
	return nil, Unsound(volid, path, "its backing chain is circular or too long")
}

// passesFor refuses a base that QEMU would not open as the format that its name says: a guest may have written a raw one from its first byte on.
func (d *Driver) passesFor(volid, path, base string, is storage.Format, h storage.Header) error {
	info, err := os.Lstat(base)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(storage.ErrUnavailable, "volume %s is a linked clone of %s, which is missing: restore that file", volid, base)
	case err != nil:
		return d.volumeError(volid, err)
	case !info.Mode().IsRegular():
		return Unsound(volid, path, "its backing file "+base+" is not a regular file")
	case h.BackingFormat == string(is):
		return nil
	case h.BackingFormat != "":
		return Unsound(volid, path, fmt.Sprintf("it declares its backing file %s with the wrong format %q", h.Backing, h.BackingFormat))
	}
	// Proxmox VE said nothing for long, and QEMU looks at the content then. A qcow2 image is taken for nothing else.
	if is == storage.QCOW2 {
		if b, err := headerOf(base); err != nil || b.Is {
			return d.volumeError(volid, err)
		}
	}
	return model.Errorf(storage.ErrUnavailable, "volume %s does not specify its backing format, so data written by a guest could be mistaken for an "+
		"image header: set the format with `qemu-img rebase -u -f qcow2 -F %s -b %s %s`",
		volid, is, h.Backing, path)
}

// Unsound is the error for an image whose header must not be followed.
func Unsound(volid, path, why string) error {
	return model.Errorf(storage.ErrUnavailable, "cannot open volume %s: unsafe header in %s: %s; a compromised guest may have modified it, so inspect it with `qemu-img info`", volid, path, why)
}

// headerOf reads the header of an image, which may be no link: its target would be another file.
func headerOf(path string) (storage.Header, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return storage.Header{}, err
	}
	defer f.Close()
	return storage.ReadHeader(f)
}

// Base is the base that a clone's header names: its file, and its id and format.
func (l Layout) Base(h storage.Header) (path string, v storage.Volume, ok bool) {
	name, ok := strings.CutPrefix(h.Backing, "../")
	if !ok {
		return "", v, false
	}
	path, v, err := l.Place(l.cfg.Name + ":" + name)
	return path, v, err == nil && v.Content == storage.Images && v.Parent == "" && storage.IsBase(v.ID)
}
