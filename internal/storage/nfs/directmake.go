package nfs

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
)

// cleanupTimeout bounds the cleanup after a failed operation.
const cleanupTimeout = 3 * time.Second

func partName() string { return dir.PartPrefix + rand.Text() }

// Allocate creates an empty volume. It is sparse, and may be larger than the free space.
func (d *Direct) Allocate(ctx context.Context, a storage.Allocation) (storage.Volume, error) {
	a, err := d.layout.PrepareAllocate(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if err := d.checkSpace(ctx, a.MinFreeSpace()); err != nil {
		return storage.Volume{}, err
	}
	if a.Mirrored && a.Format == storage.Raw { // NFSv3 cannot punch holes
		if err := d.checkSpace(ctx, a.Size); err != nil {
			return storage.Volume{}, storage.ExplainMirrorNoSpace(err)
		}
	}
	return d.createVolume(ctx, a, func(part string) error {
		if a.Format == storage.QCOW2 {
			return d.qemuImg(ctx, nil, dir.ImgArgs("create", a.Format, d.url(part), a.Size)...)
		}
		return d.withConn(ctx, func(f *nfs3.FS) error {
			return d.storageError("", f.Truncate(ctx, exportPath(part), a.Size))
		})
	})
}

// Import copies an image file of this node into a new volume.
func (d *Direct) Import(ctx context.Context, a storage.Allocation, file string) (storage.Volume, error) {
	if _, err := d.layout.Normalize(a); err != nil {
		return storage.Volume{}, err
	}
	src, err := storage.Inspect(ctx, file)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.Copy(ctx, a, src)
}

// Copy implements storage.Copier. It cannot detect that QEMU is writing to an image on NFS, so the caller must rule
// that out.
func (d *Direct) Copy(ctx context.Context, a storage.Allocation, src storage.Source) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Size, err = dir.CopySize("the image", src.Size, a.Size); err != nil {
		return storage.Volume{}, err
	}
	if err := d.checkSpace(ctx, src.Used); err != nil {
		return storage.Volume{}, err
	}
	return d.createVolume(ctx, a, func(part string) error {
		option, progress := storage.ConvertProgress(ctx, src.Size)
		err := storage.Convert(ctx, progress, src, d.url(part), nil, option, "-O", string(a.Format))
		if err := d.imgError(ctx, "convert", err); err != nil || a.Size == src.Size {
			return err
		}
		return d.qemuImg(ctx, nil, dir.ImgArgs("resize", a.Format, d.url(part), a.Size)...)
	})
}

// guestDir is the directory of a guest's volumes.
func guestDir(id model.VMID) string { return path.Join(root, "images", id.String()) }

// createVolume calls fill to create the image under a temporary name, and then publishes it.
func (d *Direct) createVolume(
	ctx context.Context, a storage.Allocation, fill func(part string) error,
) (v storage.Volume, err error) {
	dir := guestDir(a.VMID)
	part := path.Join(dir, partName())
	defer func() {
		if err != nil {
			d.discardPublished(ctx, dir, part)
		}
	}()
	if err := d.withConn(ctx, func(f *nfs3.FS) error {
		return d.storageError("", createPart(ctx, f, part))
	}); err != nil {
		return v, err
	}
	if err := fill(part); err != nil {
		return v, err
	}
	err = d.withConn(ctx, func(f *nfs3.FS) error { // a new connection: the copy may have taken hours
		name, err := d.publish(ctx, f, a, dir, part)
		if err != nil {
			return err
		}
		made := d.layout.Volume(a, name)
		if err := errors.Join(d.storageError("", f.Remove(ctx, exportPath(part))),
			d.stat(ctx, f, name, &made)); err != nil {
			d.discard(ctx, dir, name)
			return err
		}
		v = made
		return nil
	})
	return v, err
}

// createPart creates an empty file and its parent directories, and removes old part files left there by dead nodes.
func createPart(ctx context.Context, f *nfs3.FS, part string) error {
	var err error
	// A concurrent deletion of the last file can remove the directory.
	for range 10 {
		if err = mkdirAll(ctx, f, path.Dir(exportPath(part))); err != nil {
			return err
		}
		if err = f.Create(ctx, exportPath(part), 0o600); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	if err != nil {
		return err
	}
	files, err := f.ReadDir(ctx, path.Dir(exportPath(part)))
	if err != nil {
		return err
	}
	mine := slices.IndexFunc(files, func(i nfs3.Info) bool { return i.Name == path.Base(part) })
	for _, i := range files {
		// Both times are the server's.
		if mine >= 0 && strings.HasPrefix(i.Name, dir.PartPrefix) &&
			files[mine].Modified.Sub(i.Modified) > dir.PartAge {
			_ = f.Remove(ctx, path.Join(path.Dir(exportPath(part)), i.Name)) // another node may be faster
		}
	}
	return nil
}

// RemoveParts implements storage.PartRemover.
func (d *Direct) RemoveParts(ctx context.Context, id model.VMID) error {
	at := exportPath(guestDir(id))
	return d.withConn(ctx, func(f *nfs3.FS) error {
		files, err := f.ReadDir(ctx, at)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		for _, i := range files {
			if strings.HasPrefix(i.Name, dir.PartPrefix) {
				err = errors.Join(err, f.Remove(ctx, path.Join(at, i.Name)))
			}
		}
		_ = f.Rmdir(ctx, at) // succeeds if it is empty
		return d.storageError("", err)
	})
}

func mkdirAll(ctx context.Context, f *nfs3.FS, dir string) error {
	err := f.Mkdir(ctx, dir, 0o755)
	if errors.Is(err, fs.ErrNotExist) && dir != "/" {
		if err = mkdirAll(ctx, f, path.Dir(dir)); err == nil {
			err = f.Mkdir(ctx, dir, 0o755)
		}
	}
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	return err
}

// discard removes the file of a failed operation, and the guest's directory if that is then empty.
func (d *Direct) discard(ctx context.Context, dir, file string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = d.withConn(ctx, func(f *nfs3.FS) error { // a leftover is removed later as an old part
		_ = f.Remove(ctx, exportPath(file))
		return f.Rmdir(ctx, exportPath(dir))
	})
}

// discardPublished is discard for an image that was being published. It also removes the final name, which exists if
// only the server's reply was lost.
func (d *Direct) discardPublished(ctx context.Context, dir, part string) {
	cleanupCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	_ = d.withConn(cleanupCtx, func(f *nfs3.FS) error {
		made, err := f.Stat(cleanupCtx, exportPath(part))
		if err != nil {
			return err
		}
		files, err := f.ReadDir(cleanupCtx, exportPath(dir))
		for _, i := range files {
			if i.ID == made.ID && i.Name != path.Base(part) {
				err = errors.Join(err, f.Remove(cleanupCtx, path.Join(exportPath(dir), i.Name)))
			}
		}
		return err
	})
	d.discard(ctx, dir, part)
}

// publish gives the finished image its name. A link fails if the name is taken, on every node.
func (d *Direct) publish(ctx context.Context, f *nfs3.FS, a storage.Allocation, dir, part string) (string, error) {
	if a.Name != "" {
		to := path.Join(dir, a.Name+"."+string(a.Format))
		err := f.Link(ctx, exportPath(part), exportPath(to))
		if errors.Is(err, fs.ErrExist) {
			return "", storage.VolumeExistsError(d.layout.Volume(a, to).ID)
		}
		return to, d.storageError("", err)
	}
	files, err := f.ReadDir(ctx, exportPath(dir))
	if err != nil {
		return "", d.storageError("", err)
	}
	taken := map[string]bool{} // keys such as "-100-disk-0", for volumes and bases of any format
	for _, i := range files {
		name := strings.TrimPrefix(strings.TrimPrefix(i.Name, "vm"), "base")
		taken[strings.TrimSuffix(name, path.Ext(name))] = true
	}
	for n := range storage.MaxDisks {
		disk := fmt.Sprintf("-%s-disk-%d", a.VMID, n)
		if taken[disk] {
			continue
		}
		to := path.Join(dir, "vm"+disk+"."+string(a.Format))
		if err := storage.RecordNewName(ctx, d.layout.Volume(a, to).ID); err != nil {
			return "", err
		}
		if err := f.Link(ctx, exportPath(part), exportPath(to)); !errors.Is(err, fs.ErrExist) {
			return to, d.storageError("", err)
		}
	}
	return "", model.Errorf(storage.ErrExists, "guest %s already has %d volumes on storage %s: delete unused volumes",
		a.VMID, storage.MaxDisks, d.cfg.Name)
}
