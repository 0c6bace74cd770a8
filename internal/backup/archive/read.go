package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/backup/vma"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// maxClusterDump limits the size of a cluster backup, which is read into memory. Any file could have such a name.
const maxClusterDump = 64 << 20

func (d *directory) Manifest(ctx context.Context, volume string) (backup.Manifest, error) {
	a, err := d.find(volume)
	if err != nil {
		return backup.Manifest{}, err
	}
	m := backup.Manifest{Type: a.typ, VMID: a.vmid, Time: a.time}
	switch a.typ {
	case backup.VM:
		_, err = d.read(ctx, a, func(plain *plainReader) error {
			r, err := vma.NewReader(plain)
			if err == nil {
				m.Time, m.Files, m.Disks = r.Time, r.Files, vmDisks(r.Header)
			}
			return err
		})
	case backup.Container:
		_, err = d.read(ctx, a, func(plain *plainReader) (err error) {
			m.Files, err = tree.Files(plain)
			return err
		})
	case backup.Cluster:
		if a.size > maxClusterDump {
			return backup.Manifest{}, contentError(a,
				model.Errorf(backup.ErrCorrupt, "it exceeds %d MiB", maxClusterDump>>20))
		}
		err = d.readAll(ctx, a, func(plain io.Reader) error {
			dump, err := io.ReadAll(io.LimitReader(plain, maxClusterDump))
			m.Files = map[string][]byte{backup.ClusterDump: dump}
			return err
		})
	}
	if err != nil {
		return backup.Manifest{}, err
	}
	return m, nil
}

func (d *directory) Read(ctx context.Context, volume string, dst backup.Destination) error {
	a, err := d.find(volume)
	if err != nil {
		return err
	}
	if len(dst.Disks) > 0 && a.typ != backup.VM || dst.Tree != nil && a.typ != backup.Container {
		return model.Errorf(model.ErrInvalid, "%s is a backup of type %s, which does not fit the destination",
			a.file, a.typ)
	}
	return d.readAll(ctx, a, func(plain io.Reader) error {
		switch a.typ {
		case backup.VM:
			if len(dst.Disks) == 0 { // in a restore, the disk writers apply the bandwidth limit
				plain = io.TeeReader(plain, storage.RateLimited(ctx, io.Discard, storage.Bandwidth(ctx)))
			}
			return readVM(ctx, plain, dst.Disks)
		case backup.Container:
			return tree.Extract(ctx, plain, dst.Tree)
		default:
			return nil
		}
	})
}

// readAll is read with a check of the whole file.
func (d *directory) readAll(ctx context.Context, a entry, consume func(io.Reader) error) error {
	r, err := d.readRecord(a.name)
	if err != nil {
		return err
	}
	mismatch := func(format string, args ...any) error {
		return model.Errorf(backup.ErrCorrupt,
			"backup %s is corrupt: %s; use another backup, or remove %s if you have replaced the archive on purpose",
			a.file, fmt.Sprintf(format, args...), d.join(a.file+recordSuffix))
	}
	switch want := r.Checksum; {
	case want != nil && a.size < want.Size:
		return mismatch("it is truncated to %d of %d bytes", a.size, want.Size)
	case want != nil && a.size > want.Size:
		return mismatch("it has %d bytes instead of %d", a.size, want.Size)
	}
	sum, err := d.read(ctx, a, func(plain *plainReader) error {
		if r.Checksum == nil && !plain.hasChecksum {
			backup.Logf(ctx, "warning: %s is not compressed and has no checksum in a %s file, so damage to its data "+
				"cannot be detected", a.file, recordSuffix)
		}
		if err := consume(plain); err != nil {
			return err
		}
		_, err := io.Copy(io.Discard, plain) // a compressor's checksum is at the end
		return err
	})
	if err == nil && r.Checksum != nil && sum != *r.Checksum {
		return mismatch("it does not match its checksum")
	}
	return err
}

// read passes the uncompressed content to consume, and returns the checksum of as much of the file as was read.
func (d *directory) read(ctx context.Context, a entry, consume func(*plainReader) error) (checksum, error) {
	if a.typ == backup.VM && !a.isVMA() {
		return checksum{}, model.Errorf(model.ErrInvalid,
			"%s has the tar format of Proxmox VE 2.2 and earlier; restore it with Proxmox VE and back it up again",
			a.file)
	}
	f, err := os.OpenFile(d.join(a.file), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return checksum{}, d.explain(err)
	}
	defer f.Close()
	file := &fileReader{ctx: ctx, dir: d, file: f, total: a.size}
	if a.typ == backup.VM {
		file.total = 0 // readVM reports the disks' bytes, of which one byte of the file can hold thousands
	}
	if err := decode(ctx, a, file, consume); err != nil {
		return checksum{}, cmp.Or(context.Cause(ctx), file.err, err)
	}
	return file.sum, nil
}

func decode(ctx context.Context, a entry, file io.Reader, consume func(*plainReader) error) error {
	if a.typ == backup.Cluster { // the compression and its checksum are part of the dump
		return consume(&plainReader{ReadCloser: io.NopCloser(file), hasChecksum: true})
	}
	plain, err := decompress(ctx, file)
	if err != nil {
		return contentError(a, err)
	}
	defer plain.Close()
	switch err := consume(plain); {
	case err == nil:
		return nil
	case plain.err != nil:
		return contentError(a, plain.err)
	case a.typ == backup.Container: // the errors of package tree already include a remedy
		return fmt.Errorf("backup %s: %w", a.file, err)
	default:
		return contentError(a, err)
	}
}

// contentError adds the archive's name and a remedy to an error about its content.
func contentError(a entry, err error) error {
	if !errors.Is(err, backup.ErrCorrupt) {
		return err
	}
	return model.Errorf(backup.ErrCorrupt, "backup %s is corrupt: %v; copy it again from its source, or use another "+
		"backup", a.file, err)
}
