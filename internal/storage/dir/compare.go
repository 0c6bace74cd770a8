package dir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// This file provides the block digests and the seed images (local copies of a similar volume) with which a full
// replication sync sends only the blocks that differ.

// Digests implements storage.Stager.
func (d *Driver) Digests(ctx context.Context, volid, base string, ranges []storage.Range) ([]byte, error) {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return nil, err
	}
	left := int64(storage.MaxSegment)
	for _, r := range ranges {
		if r.Offset < 0 || r.Offset > storage.MaxSize || r.Length <= 0 || r.Length > left {
			return nil, model.Invalidf("ranges", "the ranges to compare are invalid or too long")
		}
		left -= r.Length
	}
	return d.call(ctx, streamOp, func() ([]byte, error) {
		r, err := readReplica(path)
		switch {
		case err != nil:
			return nil, d.volumeError(volid, err)
		case base == "" && r.partial.file != "" && !r.partial.isLog():
			path = r.partial.file
		case base == "" || !r.isReplica() || r.syncPoint.ID != base || len(r.steps) > 0:
			return nil, model.Errorf(model.ErrConflict, "replica %s changed during the sync; retry the sync", volid)
		}
		image, err := nbd.ReadUnlocked(ctx, path, string(v.Format))
		if err != nil {
			return nil, d.storageError("open "+volid, err)
		}
		defer image.Close() //nolint:errcheck // it was only read
		all, err := digests(image.Conn, ranges)
		return all, d.storageError("read "+volid, err)
	})
}

// digests treats what is beyond the end of the image as zeroes, which it will be when the image has grown.
func digests(image *nbd.Conn, ranges []storage.Range) (all []byte, err error) {
	buffer := make([]byte, nbd.MaxRequest)
	for _, r := range ranges {
		for at, end := r.Offset, r.Offset+r.Length; at < end; at += nbd.MaxRequest {
			chunk := buffer[:min(end-at, nbd.MaxRequest)]
			inside := min(max(image.Size()-at, 0), int64(len(chunk)))
			if clear(chunk[inside:]); inside > 0 {
				if _, err := image.Read(chunk[:inside], at); err != nil {
					return nil, err
				}
			}
			for block := range slices.Chunk(chunk, storage.DigestBlock) {
				sum := storage.DigestOf(block)
				all = append(all, sum[:]...)
			}
		}
	}
	return all, nil
}

// Seed implements storage.Stager. The copy has neither snapshots nor a base, and shares its blocks with the original
// if the file system has reflinks.
func (d *Driver) Seed(ctx context.Context, volid, from string) error {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	src, release, err := d.Source(ctx, from, "")
	if err != nil {
		return err
	}
	defer release()
	return d.callNoResult(ctx, streamOp, func() error {
		if r, err := readReplica(path); err != nil || r.exists || r.partial.file != "" {
			return d.volumeError(volid, err)
		}
		dir := filepath.Dir(path)
		part, err := createPartFile(dir)
		if err != nil {
			return d.storageError("create replica", err)
		}
		defer func() { _ = os.Remove(part) }()
		quiet, progress := storage.ConvertProgress(ctx, src.Size)
		options := []string{quiet, "-O", string(v.Format)}
		if hasReflinks(part) {
			options = append(options, "-C") // copy_file_range(2), which shares the blocks
		} else {
			if err := d.checkSpace(d.requiredSpace(src.Size, src.Used) + reservedFreeSpace); err != nil {
				return err
			}
			options = append(options, "-o", "preallocation="+d.preallocation(v.Format))
		}
		if err := storage.Convert(ctx, progress, src, part, []string{part}, options...); err != nil {
			return d.imgError(ctx, "convert", err)
		}
		if err := syncFile(part); err != nil {
			return d.storageError("create replica", err)
		}
		p := partial{file: part, base: noSyncPoint, syncPointID: noSyncPoint}
		return d.storageError("create replica", p.save(path))
	})
}

// hasReflinks reports whether the file system of an empty file can share blocks between files.
func hasReflinks(empty string) bool {
	f, err := os.OpenFile(empty, os.O_RDWR, 0)
	if err != nil {
		return false
	}
	return errors.Join(unix.IoctlFileClone(int(f.Fd()), int(f.Fd())), f.Close()) == nil
}
