package nfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/url"
	"os/exec"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// on is the path below the export, as nfs3 takes it.
func on(path string) string { return strings.TrimPrefix(path, root) }

// full is the path as the server knows it.
func (d *Direct) full(path string) string { return strings.TrimSuffix(d.cfg.Export, "/") + on(path) }

// url names a file for QEMU. Without a user it would say who it is itself, and a guest's QEMU is nobody there.
func (d *Direct) url(path string) string {
	return (&url.URL{Scheme: "nfs", Host: d.cfg.Server, Path: d.full(path), RawQuery: "uid=0&gid=0"}).String()
}

// bases is what the name of a base begins with in the header of a clone. QEMU cannot follow a relative one from an image at nfs://. As which user it
// reads that does not matter: everybody may read a base.
func (d *Direct) bases() string {
	return (&url.URL{Scheme: "nfs", Host: d.cfg.Server, Path: d.full(root + "/images")}).String() + "/"
}

// base is the one that a clone's header names.
func (d *Direct) base(h storage.Header) (path string, v storage.Volume, ok bool) {
	name, ok := strings.CutPrefix(h.Backing, d.bases())
	if !ok {
		return "", v, false
	}
	return d.layout.Base(storage.Header{Backing: "../" + name})
}

// sound refuses a volume that is no regular file, and one whose header, or that of a base above it, names other files than bases of this storage as what they are. A
// guest's own QEMU writes that header, and qemu-img, which is root, opens what it names.
func (d *Direct) sound(ctx context.Context, f *nfs3.FS, volid, path string, format storage.Format) error {
	for n := range dir.MaxBases {
		file, err := f.Open(ctx, on(path))
		if n > 0 && errors.Is(err, fs.ErrNotExist) && f.Rename(ctx, on(withdrawnFrom(path)), on(path)) == nil { // a node died over it
			file, err = f.Open(ctx, on(path))
		}
		if n > 0 && errors.Is(err, fs.ErrNotExist) {
			return model.Errorf(storage.ErrUnavailable, "volume %s is a linked clone of %s, which is missing: restore that file", volid, on(path))
		} else if err != nil {
			return d.explain(volid, err)
		}
		if format != storage.QCOW2 {
			return nil
		}
		h, err := storage.ReadHeader(file)
		switch {
		case errors.Is(err, storage.ErrHeader):
			return unsound(volid, path, err.Error())
		case err != nil:
			return d.explain(volid, err)
		case h.DataElsewhere:
			return unsound(volid, path, "it refers to an external data file")
		case h.Backing == "":
			return nil
		}
		above, base, ok := d.base(h)
		if !ok {
			return d.elsewhere(volid, path, h)
		}
		if h.BackingFormat != string(base.Format) {
			return unsound(volid, path, fmt.Sprintf("it declares its backing file %s with the wrong format %q", h.Backing, h.BackingFormat))
		}
		path, format = above, base.Format
	}
	return unsound(volid, path, "its backing chain is circular or too long")
}

// elsewhere refuses a clone whose base is not named as this node needs it: one that was made where the storage is mounted, or under another address of the server, or any other file.
func (d *Direct) elsewhere(volid, path string, h storage.Header) error {
	above, base, ok := d.named(h)
	if !ok {
		return unsound(volid, path, fmt.Sprintf("its backing file %q is not a base volume on this storage", h.Backing))
	}
	return model.Errorf(storage.ErrUnavailable, "volume %s was cloned on a node that mounts the storage, or with a different server address, so this "+
		"node cannot resolve its backing file: stop the guest and run `qemu-img rebase -u -f qcow2 -F %s -b "+
		"%s%s '%s'`, or set `client kernel` to mount the storage on all nodes",
		volid, base.Format, d.bases(), strings.TrimPrefix(on(above), "/images/"), d.url(path))
}

func unsound(volid, path, why string) error { return dir.Unsound(volid, on(path), why) }

// named is the base that a header names in either way: a clone is listed as one wherever it was made, and also after the server got another address.
func (d *Direct) named(h storage.Header) (path string, v storage.Volume, ok bool) {
	const images = "/images/"
	if at := strings.LastIndex(h.Backing, images); at >= 0 && strings.HasPrefix(h.Backing, "nfs://") {
		h.Backing = "../" + h.Backing[at+len(images):]
	}
	return d.layout.Base(h)
}

// measure fills in what an image's file says: its sizes and, for a clone, its base, which is part of the id.
func (d *Direct) measure(ctx context.Context, f *nfs3.FS, path string, info nfs3.Info, v *storage.Volume) error {
	v.Size, v.Used = info.Size, info.Used
	if v.Format != storage.QCOW2 {
		return nil
	}
	file, err := f.Open(ctx, on(path))
	if err != nil {
		return err
	}
	h, err := storage.ReadHeader(file)
	if err != nil && !errors.Is(err, storage.ErrHeader) {
		return err
	}
	v.Size = h.Size // 0 for a broken one
	if _, base, ok := d.named(h); ok && v.Content == storage.Images && v.Parent == "" {
		v.Parent = base.ID
		v.ID = v.Parent + "/" + strings.TrimPrefix(v.ID, d.cfg.Name+":")
	}
	return nil
}

// look is measure for a file by its path.
func (d *Direct) look(ctx context.Context, f *nfs3.FS, path string, v *storage.Volume) error {
	info, err := f.Stat(ctx, on(path))
	if err == nil {
		err = d.measure(ctx, f, path, info, v)
	}
	return d.explain(v.ID, err)
}

// examine is look and sound, on a connection of its own.
func (d *Direct) examine(ctx context.Context, volid, path string, v *storage.Volume) error {
	return d.with(ctx, func(f *nfs3.FS) error {
		return cmp.Or(d.look(ctx, f, path, v), d.sound(ctx, f, volid, path, v.Format))
	})
}

// File returns what QEMU opens, after a look at which other files the image names.
func (d *Direct) File(ctx context.Context, volid string) (file string, format storage.Format, err error) {
	path, v, err := d.layout.Opened(volid)
	if err != nil {
		return "", "", err
	}
	err = d.with(ctx, func(f *nfs3.FS) error { return d.sound(ctx, f, volid, path, v.Format) })
	if err != nil {
		return "", "", err
	}
	return d.url(path), v.Format, nil
}

// qemuImg runs qemu-img. The server, and a guest's QEMU that was taken over, can write another header into an image after sound has read it. So it runs as nobody.
func (d *Direct) qemuImg(ctx context.Context, out io.Writer, args ...string) error {
	return d.imgError(ctx, args[0], storage.RunAsNobody(ctx, nil, out, append([]string{"qemu-img"}, args...)...))
}

// imgError says what an error of a command of qemu-img means for the storage; nil stays nil.
func (d *Direct) imgError(ctx context.Context, command string, err error) error {
	var failed *storage.ToolError
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return storage.Away("storage %s: qemu-img %s was interrupted: %v", d.cfg.Name, command, ctx.Err())
	case errors.Is(err, exec.ErrNotFound):
		return model.Errorf(storage.ErrUnavailable, "qemu-img is not installed on this node: install qemu-utils and qemu-block-extra")
	case !errors.As(err, &failed):
		return err
	case failed.Says("Unknown protocol 'nfs'", "Unknown driver 'nfs'"):
		return storage.Away("storage %s is not available: it is not mounted by this node's kernel, and QEMU has no NFS client: install qemu-block-extra", d.cfg.Name)
	case failed.Says("No space left on device", "NFS3ERR_NOSPC", "NFS3ERR_DQUOT"):
		return d.layout.NoSpace("qemu-img " + command + " ran out of space")
	case failed.Says("NFS3ERR_ROFS", "NFS3ERR_ACCES", "NFS3ERR_PERM"):
		return d.readOnly(err)
	case failed.Says("Failed to mount nfs share"):
		return storage.Away("storage %s: %v", d.cfg.Name, err)
	}
	return d.layout.ImgError(command, err)
}
