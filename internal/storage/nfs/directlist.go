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

// List returns the volumes in the order of guest and name, then what people have brought.
func (d *Direct) List(ctx context.Context) (all []storage.Volume, err error) {
	err = d.with(ctx, func(f *nfs3.FS) error {
		all, err = d.disks(ctx, f)
		for _, content := range []string{storage.ISO, storage.Import, storage.Template} {
			if err != nil {
				break
			}
			var more []storage.Volume
			more, err = d.listIn(ctx, f, on(d.layout.ContentDir(content)), content+"/")
			all = append(all, more...)
		}
		return err
	})
	return all, err
}

// disks lists the volumes of guests.
func (d *Direct) disks(ctx context.Context, f *nfs3.FS) ([]storage.Volume, error) {
	guests, err := entries(ctx, f, "/images")
	if err != nil {
		return nil, d.explain("", err)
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

// entries lists a directory by name. One that is not there is empty.
func entries(ctx context.Context, f *nfs3.FS, dir string) ([]nfs3.Info, error) {
	files, err := f.ReadDir(ctx, dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	slices.SortFunc(files, func(a, b nfs3.Info) int { return cmp.Compare(a.Name, b.Name) })
	return files, err
}

// listIn lists the volumes in one directory; prefix is what their names begin with.
func (d *Direct) listIn(ctx context.Context, f *nfs3.FS, dir, prefix string) ([]storage.Volume, error) {
	files, err := entries(ctx, f, dir)
	if err != nil {
		return nil, d.explain("", err)
	}
	var all []storage.Volume
	for _, i := range files {
		at, v, err := d.layout.Place(d.cfg.Name + ":" + prefix + i.Name)
		if err != nil || !i.Mode.IsRegular() {
			continue
		}
		err = d.measure(ctx, f, at, i, &v)
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, d.explain(v.ID, err)
		}
		all = append(all, v)
	}
	return all, nil
}

// Delete removes a volume with its snapshots. Whether a QEMU has it open nobody can tell: the caller has made sure that none has.
func (d *Direct) Delete(ctx context.Context, volid string) error {
	at, v, err := d.layout.Place(volid)
	if err != nil {
		return err
	}
	return d.with(ctx, func(f *nfs3.FS) error {
		if v.Content == storage.Images && storage.IsBase(volid) {
			if at, err = d.withdraw(ctx, f, volid, at); err != nil {
				return err
			}
		} else if _, err := f.Stat(ctx, on(at)); err != nil {
			return d.explain(volid, err)
		}
		var names []string
		if v.Content == storage.Images { // people may give an image of a CD such a name
			names, err = siblings(ctx, f, at)
		}
		for _, name := range names {
			err = errors.Join(err, f.Remove(ctx, on(dir.SnapshotPath(at, name))))
		}
		if err == nil {
			err = f.Remove(ctx, on(at))
		}
		if err != nil {
			return d.explain(volid, err)
		}
		if v.Content == storage.Images {
			_ = f.Rmdir(ctx, path.Dir(on(at))) // which the server refuses while it holds others
		}
		return nil
	})
}

// withdrawn begins the name of a base that is being deleted. It is no volume, and no part that is cleared up by age: if it has a clone after all, it is needed.
const withdrawn = ".sauh-withdrawn-"

func withdrawnFrom(at string) string { return path.Join(path.Dir(at), withdrawn+path.Base(at)) }

// withdraw takes the name of a base away, so that no more clones of it come to be, and returns where it is. One that has clones stays: ErrInUse.
func (d *Direct) withdraw(ctx context.Context, f *nfs3.FS, volid, at string) (string, error) {
	if err := d.unused(ctx, f, volid, at); err != nil {
		return "", err
	}
	to := withdrawnFrom(at)
	err := f.Rename(ctx, on(at), on(to))
	if errors.Is(err, fs.ErrNotExist) { // or a node died that had come so far
		_, err = f.Stat(ctx, on(to))
	}
	if err != nil {
		return "", d.explain(volid, err)
	}
	if err := d.unused(ctx, f, volid, at); err != nil { // one was made between, or nobody can tell
		return "", errors.Join(err, d.bringBack(ctx, volid, at))
	}
	return to, nil
}

// bringBack gives a withdrawn base its name again, also when the caller's time is over or his connection broken.
func (d *Direct) bringBack(ctx context.Context, volid, at string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), clearing)
	defer cancel()
	return d.with(ctx, func(f *nfs3.FS) error { return d.explain(volid, f.Rename(ctx, on(withdrawnFrom(at)), on(at))) })
}

// CheckUnused implements storage.UseChecker as far as anybody can tell: a base is in use while it has clones.
func (d *Direct) CheckUnused(ctx context.Context, volid string) error {
	at, _, err := d.layout.Place(volid)
	if err != nil {
		return err
	}
	return d.with(ctx, func(f *nfs3.FS) error {
		if _, err := f.Stat(ctx, on(at)); err != nil || !storage.IsBase(volid) {
			return d.explain(volid, err)
		}
		return d.unused(ctx, f, volid, at)
	})
}

// Identity implements storage.Identifier.
func (d *Direct) Identity(ctx context.Context, volid string) (identity string, err error) {
	at, _, err := d.layout.Place(volid)
	if err != nil {
		return "", err
	}
	err = d.with(ctx, func(f *nfs3.FS) error {
		handle, err := f.Handle(ctx, on(at))
		identity = hex.EncodeToString(handle)
		return d.explain(volid, err)
	})
	return identity, err
}

// unused refuses a base that has clones. Their headers name its file, whatever bases of its own its id has before that.
func (d *Direct) unused(ctx context.Context, f *nfs3.FS, volid, at string) error {
	parent := d.cfg.Name + ":" + strings.TrimPrefix(on(at), "/images/")
	all, err := d.disks(ctx, f)
	for _, v := range all {
		if v.Parent == parent {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first", volid, strings.TrimPrefix(v.ID, parent+"/"))
		}
	}
	return err
}
