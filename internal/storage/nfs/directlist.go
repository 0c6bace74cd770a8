package nfs

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// List returns the disks sorted by guest and name, then the uploaded files.
func (d *Direct) List(ctx context.Context) (all []storage.Volume, err error) {
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		all, err = d.disks(ctx, f)
		for _, content := range []string{storage.ISO, storage.Import, storage.Template} {
			if err != nil {
				break
			}
			var more []storage.Volume
			more, err = d.listIn(ctx, f, exportPath(d.layout.ContentDir(content)), content+"/")
			all = append(all, more...)
		}
		return err
	})
	return all, err
}

// disks lists the volumes of guests.
func (d *Direct) disks(ctx context.Context, f *nfs3.FS) ([]storage.Volume, error) {
	guests, err := readDirIfExists(ctx, f, "/images")
	if err != nil {
		return nil, d.storageError("", err)
	}
	var all []storage.Volume
	for _, g := range guests {
		if _, err := model.ParseVMID(g.Name); err != nil || !g.Mode.IsDir() {
			continue
		}
		more, err := d.listIn(ctx, f, path.Join("/images", g.Name), g.Name+"/")
		if err != nil {
			return nil, err
		}
		all = append(all, more...)
	}
	return all, nil
}

// readDirIfExists lists a directory, sorted by name. It treats a missing directory as empty.
func readDirIfExists(ctx context.Context, f *nfs3.FS, dir string) ([]nfs3.Info, error) {
	files, err := f.ReadDir(ctx, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	slices.SortFunc(files, func(a, b nfs3.Info) int { return cmp.Compare(a.Name, b.Name) })
	return files, err
}

// listIn lists the volumes in one directory, whose names start with prefix.
func (d *Direct) listIn(ctx context.Context, f *nfs3.FS, dir, prefix string) ([]storage.Volume, error) {
	files, err := readDirIfExists(ctx, f, dir)
	if err != nil {
		return nil, d.storageError("", err)
	}
	var all []storage.Volume
	for _, i := range files {
		at, v, err := d.layout.Parse(d.cfg.Name + ":" + prefix + i.Name)
		if err != nil || !i.Mode.IsRegular() {
			continue
		}
		err = d.fillVolumeInfo(ctx, f, at, i, &v)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, d.storageError(v.ID, err)
		}
		all = append(all, v)
	}
	return all, nil
}

// Delete removes a volume with its snapshots. It cannot detect that QEMU has the volume open, so the caller must rule
// that out.
func (d *Direct) Delete(ctx context.Context, volid string) error {
	at, v, err := d.layout.Parse(volid)
	if err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error {
		if v.Content == storage.Images && storage.IsBase(volid) {
			if at, err = d.hideBase(ctx, f, volid, at); err != nil {
				return err
			}
		} else if _, err := f.Stat(ctx, exportPath(at)); err != nil {
			return d.storageError(volid, err)
		}
		var names []string
		if v.Content == storage.Images { // an uploaded ISO image may be named like a snapshot
			names, err = rawSnapshots(ctx, f, at)
		}
		for _, name := range names {
			err = errors.Join(err, f.Remove(ctx, exportPath(dir.SnapshotPath(at, name))))
		}
		if err == nil {
			err = f.Remove(ctx, exportPath(at))
		}
		if err != nil {
			return d.storageError(volid, err)
		}
		if v.Content == storage.Images {
			_ = f.Rmdir(ctx, path.Dir(exportPath(at))) // fails if the guest has other volumes
		}
		return nil
	})
}

// hiddenBasePrefix starts the name of a base that is being deleted. Such a file is not listed as a volume, and unlike a
// part file it never expires, because it is needed if a clone turns up.
const hiddenBasePrefix = ".sauh-withdrawn-"

func hiddenBasePath(at string) string { return path.Join(path.Dir(at), hiddenBasePrefix+path.Base(at)) }

// hideBase renames a base so that it cannot be cloned any more, and returns the new path. It returns ErrInUse and keeps
// the base if that has clones.
func (d *Direct) hideBase(ctx context.Context, f *nfs3.FS, volid, at string) (string, error) {
	if err := d.checkNoClones(ctx, f, volid, at); err != nil {
		return "", err
	}
	to := hiddenBasePath(at)
	err := f.Rename(ctx, exportPath(at), exportPath(to))
	if errors.Is(err, fs.ErrNotExist) { // a node may have died after the rename
		_, err = f.Stat(ctx, exportPath(to))
	}
	if err != nil {
		return "", d.storageError(volid, err)
	}
	if err := d.checkNoClones(ctx, f, volid, at); err != nil { // a clone appeared meanwhile, or the check failed
		return "", errors.Join(err, d.restoreBase(ctx, volid, at))
	}
	return to, nil
}

// restoreBase undoes hideBase, even if the caller's context has ended or its connection has failed.
func (d *Direct) restoreBase(ctx context.Context, volid, at string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	return d.withConn(ctx, func(f *nfs3.FS) error {
		return d.storageError(volid, f.Rename(ctx, exportPath(hiddenBasePath(at)), exportPath(at)))
	})
}

// CheckUnused implements storage.UseChecker. It can only detect that a base has clones.
func (d *Direct) CheckUnused(ctx context.Context, volid string) error {
	at, _, err := d.layout.Parse(volid)
	if err != nil {
		return err
	}
	return d.withConn(ctx, func(f *nfs3.FS) error {
		if _, err := f.Stat(ctx, exportPath(at)); err != nil || !storage.IsBase(volid) {
			return d.storageError(volid, err)
		}
		return d.checkNoClones(ctx, f, volid, at)
	})
}

// Identity implements storage.Identifier.
func (d *Direct) Identity(ctx context.Context, volid string) (identity string, err error) {
	at, _, err := d.layout.Parse(volid)
	if err != nil {
		return "", err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error {
		handle, err := f.Handle(ctx, exportPath(at))
		identity = hex.EncodeToString(handle)
		return d.storageError(volid, err)
	})
	return identity, err
}

// checkNoClones rejects a base that has clones. Their headers name only its file, even if the base is a clone itself
// and its ID has a prefix.
func (d *Direct) checkNoClones(ctx context.Context, f *nfs3.FS, volid, at string) error {
	parent := d.cfg.Name + ":" + strings.TrimPrefix(exportPath(at), "/images/")
	all, err := d.disks(ctx, f)
	for _, v := range all {
		if v.Parent == parent {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first",
				volid, strings.TrimPrefix(v.ID, parent+"/"))
		}
	}
	return err
}
