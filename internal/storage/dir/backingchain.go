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

// The header of a qcow2 image is written by the guest's QEMU, and is untrusted. Any file that it names is opened by
// qemu-img, as root, or by the next QEMU. So every operation that hands out or works on an image checks it here first.

// MaxBases bounds the length of a backing chain.
const MaxBases = 100

// checkChain rejects a volume that is not a regular file, or whose backing chain refers to anything but bases of this
// storage in their true format. It reads one header per image.
func (d *Driver) checkChain(volid, path string, f storage.Format) error {
	_, err := d.backingChain(volid, path, f)
	return err
}

// backingChain returns the files of an image and of its bases, after the checks of checkChain.
func (d *Driver) backingChain(volid, path string, f storage.Format) (files []string, err error) {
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
			return nil, UnsafeHeader(volid, path, err.Error())
		case err != nil:
			return nil, d.volumeError(volid, err)
		case h.ExternalData:
			return nil, UnsafeHeader(volid, path, "it refers to an external data file")
		case h.Backing == "":
			return files, nil
		}
		backing, base, ok := d.layout.Base(h)
		if !ok {
			return nil, UnsafeHeader(volid, path,
				fmt.Sprintf("its backing file %q is not a base volume on this storage", h.Backing))
		}
		if err := d.checkBackingFormat(volid, path, backing, base.Format, h); err != nil {
			return nil, err
		}
		path, f = backing, base.Format
	}
	return nil, UnsafeHeader(volid, path, "its backing chain is circular or too long")
}

// checkBackingFormat rejects a base that QEMU would not open in the format that its name implies. A guest may have
// written every byte of a raw base, including a fake header.
func (d *Driver) checkBackingFormat(volid, path, base string, format storage.Format, h storage.Header) error {
	info, err := os.Lstat(base)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(storage.ErrUnavailable,
			"volume %s is a linked clone of %s, which is missing: restore that file", volid, base)
	case err != nil:
		return d.volumeError(volid, err)
	case !info.Mode().IsRegular():
		return UnsafeHeader(volid, path, "its backing file "+base+" is not a regular file")
	case h.BackingFormat == string(format):
		return nil
	case h.BackingFormat != "":
		return UnsafeHeader(volid, path, fmt.Sprintf("it declares its backing file %s with the wrong format %q",
			h.Backing, h.BackingFormat))
	}
	// Older Proxmox VE versions omitted the format, so QEMU probes the content. That is safe for a real qcow2 image.
	if format == storage.QCOW2 {
		if b, err := headerOf(base); err != nil || b.IsQCOW2 {
			return d.volumeError(volid, err)
		}
	}
	return model.Errorf(storage.ErrUnavailable, "volume %s does not specify its backing format, so data written by a "+
		"guest could be mistaken for an image header: set the format with `qemu-img rebase -u -f qcow2 -F %s -b %s %s`",
		volid, format, h.Backing, path)
}

// UnsafeHeader returns the error for an image whose header must not be followed.
func UnsafeHeader(volid, path, why string) error {
	return model.Errorf(storage.ErrUnavailable, "cannot open volume %s: unsafe header in %s: %s; "+
		"a compromised guest may have modified it, so inspect it with `qemu-img info`", volid, path, why)
}

// headerOf reads the header of an image. It does not follow a symbolic link, which could point to any file.
func headerOf(path string) (storage.Header, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return storage.Header{}, err
	}
	defer f.Close()
	return storage.ReadHeader(f)
}

// Base returns the path and the volume of the base that a clone's header names.
func (l Layout) Base(h storage.Header) (path string, v storage.Volume, ok bool) {
	name, ok := strings.CutPrefix(h.Backing, "../")
	if !ok {
		return "", v, false
	}
	path, v, err := l.Parse(l.cfg.Name + ":" + name)
	return path, v, err == nil && v.Content == storage.Images && v.Parent == "" && storage.IsBase(v.ID)
}
