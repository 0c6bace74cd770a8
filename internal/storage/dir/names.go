package dir

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Volume names after "<storage>:", as in Proxmox VE, and their files:
//
//	100/vm-100-disk-0.qcow2  images/100/vm-100-disk-0.qcow2
//	100/base-100-disk-0.raw  images/100/base-100-disk-0.raw
//	iso/debian.iso           template/iso/debian.iso
//	import/appliance.vmdk    import/appliance.vmdk
//	vztmpl/debian.tar.zst    template/cache/debian.tar.zst
//
// The linked clone 100/base-100-disk-0.raw/101/vm-101-disk-0.qcow2 is the file images/101/vm-101-disk-0.qcow2, whose
// header names ../100/base-100-disk-0.raw.
var (
	fileName = regexp.MustCompile(`^(?:vm|base)-([1-9][0-9]{2,8})-[a-zA-Z0-9][a-zA-Z0-9._-]{0,99}\.(raw|qcow2)$`)
	isoName  = regexp.MustCompile(`^[^./\x00-\x1f][^/\x00-\x1f]{0,250}\.(?i:iso|img)$`)
	// importName matches the name of an import image or an appliance.
	importName = regexp.MustCompile(`^[^./\x00-\x1f][^/\x00-\x1f]{0,250}\.((?i)qcow2|raw|vmdk|vdi|vhdx?|ova|ovf)$`)
	// templateName matches the name of a container template, provided that storage.TemplateFormat knows its extension.
	templateName = regexp.MustCompile(`^[^./\x00-\x1f][^/\x00-\x1f]{0,254}$`)
)

// The prefixes of the volume names of ISO images and import images.
const (
	isoPrefix    = storage.ISO + "/"
	importPrefix = storage.Import + "/"
)

// images returns the directory that has a subdirectory for each guest.
func (l Layout) images() string { return filepath.Join(l.cfg.Path, "images") }

// Parse returns the path of a volume, and the Volume fields that its ID determines. Errors: model.ErrInvalid.
func (l Layout) Parse(volid string) (path string, v storage.Volume, err error) {
	name, ok := strings.CutPrefix(volid, l.cfg.Name+":")
	if !ok {
		return "", v, model.Invalidf("volid", "%q is not a volume of storage %s", volid, l.cfg.Name)
	}
	if file, iso := strings.CutPrefix(name, isoPrefix); iso && isoName.MatchString(file) {
		return filepath.Join(l.ContentDir(storage.ISO), file), storage.Volume{
			ID: volid, Format: storage.Raw, Content: storage.ISO,
		}, nil
	}
	if file, is := strings.CutPrefix(name, importPrefix); is {
		if m := importName.FindStringSubmatch(file); m != nil {
			return filepath.Join(l.ContentDir(storage.Import), file), storage.Volume{
				ID: volid, Format: storage.Format(strings.ToLower(m[1])), Content: storage.Import,
			}, nil
		}
	}
	if file, is := strings.CutPrefix(name, storage.Template+"/"); is {
		if format := storage.TemplateFormat(file); format != "" && templateName.MatchString(file) {
			v = storage.Volume{ID: volid, Format: format, Content: storage.Template}
			return filepath.Join(l.ContentDir(storage.Template), file), v, nil
		}
	}
	parts := strings.Split(name, "/")
	v = storage.Volume{ID: volid, Content: storage.Images}
	if len(parts) == 4 {
		parent := l.cfg.Name + ":" + parts[0] + "/" + parts[1]
		if _, base, err := l.Parse(parent); err == nil && base.Content == storage.Images && storage.IsBase(parent) {
			v.Parent, parts = parent, parts[2:]
		}
	}
	if len(parts) == 2 {
		if m := fileName.FindStringSubmatch(parts[1]); m != nil && m[1] == parts[0] {
			v.Format = storage.Format(m[2])
			v.VMID, err = model.ParseVMID(parts[0])
			return filepath.Join(l.images(), parts[0], parts[1]), v, err
		}
	}
	return "", v, model.Invalidf("volid", "%q is not a valid volume ID: use the form %s:100/vm-100-disk-0.raw",
		volid, l.cfg.Name)
}

// List returns the disks sorted by guest and name, then ISO images, import images and templates. It skips files that
// are not volumes. A qcow2 file with a corrupt header is listed with size 0.
func (d *Driver) List(ctx context.Context) ([]storage.Volume, error) {
	return d.call(ctx, "List", func() ([]storage.Volume, error) {
		guests, err := readDirIfExists(d.layout.images())
		if err != nil {
			return nil, d.unavailable(err)
		}
		var volumes []storage.Volume
		for _, g := range guests {
			if _, err := model.ParseVMID(g.Name()); err != nil || !g.IsDir() {
				continue
			}
			more, err := d.listIn(ctx, filepath.Join(d.layout.images(), g.Name()), g.Name()+"/")
			if err != nil {
				return nil, err
			}
			volumes = append(volumes, more...)
		}
		for _, content := range []string{storage.ISO, storage.Import, storage.Template} {
			more, err := d.listIn(ctx, d.layout.ContentDir(content), content+"/")
			if err != nil {
				return nil, err
			}
			volumes = append(volumes, more...)
		}
		return volumes, nil
	})
}

// readDirIfExists is os.ReadDir, but treats a missing directory as empty.
func readDirIfExists(dir string) ([]fs.DirEntry, error) {
	list, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return list, err
}

// listIn lists the volumes in one directory, whose names start with prefix.
func (d *Driver) listIn(ctx context.Context, dir, prefix string) ([]storage.Volume, error) {
	files, err := readDirIfExists(dir)
	if err != nil {
		return nil, d.unavailable(err)
	}
	var volumes []storage.Volume
	for _, f := range files {
		if ctx.Err() != nil {
			return nil, d.unavailable(ctx.Err())
		}
		removeOldPart(dir, f, abandonedAge) // its guest may never get another volume
		path, v, err := d.layout.Parse(d.cfg.Name + ":" + prefix + f.Name())
		if err != nil || !f.Type().IsRegular() {
			continue
		}
		err = d.statVolume(path, &v)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, d.volumeError(v.ID, err)
		}
		volumes = append(volumes, v)
	}
	return volumes, nil
}

// statVolume fills in v from the image's file: its sizes, its modification time and, for a clone, its base, which is
// part of the ID.
func (d *Driver) statVolume(path string, v *storage.Volume) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	v.Size, v.Changed = info.Size(), info.ModTime().Unix()
	if v.Format == storage.QCOW2 && v.Content == storage.Images {
		h, _ := storage.ReadHeader(f) // a corrupt image has size 0
		v.Size = h.Size
		if _, base, ok := d.layout.Base(h); ok && v.Parent == "" {
			v.Parent = base.ID
			v.ID = v.Parent + "/" + strings.TrimPrefix(v.ID, d.cfg.Name+":")
		}
	}
	if st, ok := info.Sys().(*syscall.Stat_t); ok {
		v.Used = st.Blocks * 512 // st_blocks counts 512-byte units whatever the file system
	}
	return nil
}

// diskNameFree reports whether a guest's directory has no volume or base with that disk number, in any format.
func diskNameFree(dir, id, disk string) bool {
	for _, kind := range []string{"vm-", "base-"} {
		for _, f := range []storage.Format{storage.Raw, storage.QCOW2} {
			if exists(filepath.Join(dir, kind+id+"-"+disk+"."+string(f))) {
				return false
			}
		}
	}
	return true
}
