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
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// exportPath converts a layout path to the path within the export that nfs3 expects.
func exportPath(path string) string { return strings.TrimPrefix(path, root) }

// serverPath converts a layout path to the absolute path on the server.
func (d *Direct) serverPath(path string) string {
	return strings.TrimSuffix(d.cfg.Export, "/") + exportPath(path)
}

// url returns QEMU's URL for a file. It specifies root, because QEMU would otherwise send its own user ID, which has no
// access on the server.
func (d *Direct) url(path string) string {
	return (&url.URL{Scheme: "nfs", Host: d.cfg.Server, Path: d.serverPath(path), RawQuery: "uid=0&gid=0"}).String()
}

// backingPrefix returns the prefix of a backing file name in a clone's header. QEMU cannot resolve a relative name from
// an nfs:// image. The URL needs no user, because bases are world-readable.
func (d *Direct) backingPrefix() string {
	return (&url.URL{Scheme: "nfs", Host: d.cfg.Server, Path: d.serverPath(root + "/images")}).String() + "/"
}

// base returns the base that a clone's header names.
func (d *Direct) base(h storage.Header) (path string, v storage.Volume, ok bool) {
	name, ok := strings.CutPrefix(h.Backing, d.backingPrefix())
	if !ok {
		return "", v, false
	}
	return d.layout.Base(storage.Header{Backing: "../" + name})
}

// checkChain rejects a volume that is not a regular file, or whose backing chain refers to anything but bases of this
// storage in their true format. The guest's QEMU writes the header, and qemu-img opens the files that it names.
func (d *Direct) checkChain(ctx context.Context, f *nfs3.FS, volid, path string, format storage.Format) error {
	for n := range dir.MaxBases {
		file, err := f.Open(ctx, exportPath(path))
		// A node may have died while deleting the base, which then still has its hidden name; see hideBase.
		if n > 0 && errors.Is(err, fs.ErrNotExist) &&
			f.Rename(ctx, exportPath(hiddenBasePath(path)), exportPath(path)) == nil {
			file, err = f.Open(ctx, exportPath(path))
		}
		if n > 0 && errors.Is(err, fs.ErrNotExist) {
			return model.Errorf(storage.ErrUnavailable,
				"volume %s is a linked clone of %s, which is missing: restore that file", volid, exportPath(path))
		} else if err != nil {
			return d.storageError(volid, err)
		}
		if format != storage.QCOW2 {
			return nil
		}
		h, err := storage.ReadHeader(file)
		switch {
		case errors.Is(err, storage.ErrHeader):
			return unsafeHeader(volid, path, err.Error())
		case err != nil:
			return d.storageError(volid, err)
		case h.ExternalData:
			return unsafeHeader(volid, path, "it refers to an external data file")
		case h.Backing == "":
			return nil
		}
		backing, base, ok := d.base(h)
		if !ok {
			return d.foreignBaseError(volid, path, h)
		}
		if h.BackingFormat != string(base.Format) {
			return unsafeHeader(volid, path,
				fmt.Sprintf("it declares its backing file %s with the wrong format %q", h.Backing, h.BackingFormat))
		}
		path, format = backing, base.Format
	}
	return unsafeHeader(volid, path, "its backing chain is circular or too long")
}

// foreignBaseError is the error for a backing file that this node cannot use: the clone was created through a mount or
// another server address, or the file is not a base.
func (d *Direct) foreignBaseError(volid, path string, h storage.Header) error {
	backing, base, ok := d.anyBase(h)
	if !ok {
		return unsafeHeader(volid, path, fmt.Sprintf("its backing file %q is not a base volume on this storage",
			h.Backing))
	}
	return model.Errorf(storage.ErrUnavailable, "volume %s was cloned on a node that mounts the storage, "+
		"or with a different server address, so this node cannot resolve its backing file: stop the guest and run "+
		"`qemu-img rebase -u -f qcow2 -F %s -b %s%s '%s'`, or set `client kernel` to mount the storage on all nodes",
		volid, base.Format, d.backingPrefix(), strings.TrimPrefix(exportPath(backing), "/images/"), d.url(path))
}

func unsafeHeader(volid, path, why string) error {
	return dir.UnsafeHeader(volid, exportPath(path), why)
}

// anyBase is like base, but accepts relative names and any server address, so that every clone is listed as one.
func (d *Direct) anyBase(h storage.Header) (path string, v storage.Volume, ok bool) {
	const images = "/images/"
	if at := strings.LastIndex(h.Backing, images); at >= 0 && strings.HasPrefix(h.Backing, "nfs://") {
		h.Backing = "../" + h.Backing[at+len(images):]
	}
	return d.layout.Base(h)
}

// fillVolumeInfo fills in v from the image's file: its sizes and, for a clone, its base, which is part of the ID.
func (d *Direct) fillVolumeInfo(ctx context.Context, f *nfs3.FS, path string, info nfs3.Info, v *storage.Volume) error {
	v.Size, v.Used = info.Size, info.Used
	if v.Format != storage.QCOW2 {
		return nil
	}
	file, err := f.Open(ctx, exportPath(path))
	if err != nil {
		return err
	}
	h, err := storage.ReadHeader(file)
	if err != nil && !errors.Is(err, storage.ErrHeader) {
		return err
	}
	v.Size = h.Size // 0 if the header is corrupt
	if _, base, ok := d.anyBase(h); ok && v.Content == storage.Images && v.Parent == "" {
		v.Parent = base.ID
		v.ID = v.Parent + "/" + strings.TrimPrefix(v.ID, d.cfg.Name+":")
	}
	return nil
}

// stat is fillVolumeInfo for a file given by its path.
func (d *Direct) stat(ctx context.Context, f *nfs3.FS, path string, v *storage.Volume) error {
	info, err := f.Stat(ctx, exportPath(path))
	if err == nil {
		err = d.fillVolumeInfo(ctx, f, path, info, v)
	}
	return d.storageError(v.ID, err)
}

// statAndCheckChain runs stat and checkChain on a new connection.
func (d *Direct) statAndCheckChain(ctx context.Context, volid, path string, v *storage.Volume) error {
	return d.withConn(ctx, func(f *nfs3.FS) error {
		return cmp.Or(d.stat(ctx, f, path, v), d.checkChain(ctx, f, volid, path, v.Format))
	})
}

// Lookup implements storage.Driver.
func (d *Direct) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	a, err := d.Attach(ctx, volid) // which acquires nothing
	return a.Format, err
}

// Attach implements storage.Driver. It checks which other files the image refers to.
func (d *Direct) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	path, v, err := d.layout.ParseOpenable(volid)
	if err != nil {
		return storage.Attachment{}, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error { return d.checkChain(ctx, f, volid, path, v.Format) })
	if err != nil {
		return storage.Attachment{}, err
	}
	return storage.Attachment{Kind: storage.KindClient, Path: d.url(path), Format: v.Format}, nil
}

// Detach implements storage.Driver. The connection belongs to QEMU, and ends with it.
func (d *Direct) Detach(context.Context, string, time.Time) error { return nil }

// qemuImg runs qemu-img as the user nobody, because the server or a compromised QEMU can rewrite a header after
// checkChain has read it.
func (d *Direct) qemuImg(ctx context.Context, out io.Writer, args ...string) error {
	return d.imgError(ctx, args[0], storage.RunAsNobody(ctx, nil, out, append([]string{"qemu-img"}, args...)...))
}

// imgError converts a qemu-img error to a storage error; nil stays nil.
func (d *Direct) imgError(ctx context.Context, command string, err error) error {
	var failed *storage.ToolError
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return storage.Unreachablef("storage %s: qemu-img %s was interrupted: %v", d.cfg.Name, command, ctx.Err())
	case errors.Is(err, exec.ErrNotFound):
		return model.Errorf(storage.ErrUnavailable,
			"qemu-img is not installed on this node: install qemu-utils and qemu-block-extra")
	case !errors.As(err, &failed):
		return err
	case failed.StderrContains("Unknown protocol 'nfs'", "Unknown driver 'nfs'"):
		return storage.Unreachablef("storage %s is not available: it is not mounted by this node's kernel, "+
			"and QEMU has no NFS client: install qemu-block-extra", d.cfg.Name)
	case failed.StderrContains("No space left on device", "NFS3ERR_NOSPC", "NFS3ERR_DQUOT"):
		return d.layout.NoSpace("qemu-img " + command + " ran out of space")
	case failed.StderrContains("NFS3ERR_ROFS", "NFS3ERR_ACCES", "NFS3ERR_PERM"):
		return d.readOnlyError(err)
	case failed.StderrContains("Failed to mount nfs share"):
		return storage.Unreachablef("storage %s: %v", d.cfg.Name, err)
	}
	return d.layout.ImgError(command, err)
}
