package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/vma"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// vmWriter copies the disks of a VM to an archive.
type vmWriter struct {
	archive *vma.Writer
	buffer  []byte
	// read counts the bytes that were read, and done those of the finished disks.
	read, done, total int64
}

func writeVM(ctx context.Context, w io.Writer, src backup.Source) (read int64, err error) {
	v := vmWriter{buffer: make([]byte, bufferSize)}
	h := vma.Header{Time: src.Time, Files: src.Files}
	for _, d := range src.Disks {
		if src.Images[d.Device] == nil {
			return 0, model.Errorf(model.ErrInvalid, "disk %s has no source", d.Device)
		}
		// Round up, because Proxmox VE does not restore a partial last sector.
		h.Devices = append(h.Devices, vma.Device{Name: d.Device, Size: roundUp(d.Size, vma.SectorSize)})
		v.total += d.Size
	}
	if v.archive, err = vma.NewWriter(progressWriter{ctx, w}, h); err != nil {
		return 0, err
	}
	for i, d := range src.Disks {
		if err := v.copyDisk(ctx, i, d.Size, src.Images[d.Device]); err != nil {
			return 0, err
		}
	}
	return v.read, v.archive.Close()
}

// progressWriter reports each write as progress, and fails when its context ends. VMA lists every cluster of a hole, so
// a hole of terabytes is a long run of writes without any read.
type progressWriter struct {
	ctx context.Context
	to  io.Writer
}

func (a progressWriter) Write(p []byte) (int, error) {
	if a.ctx.Err() != nil {
		return 0, context.Cause(a.ctx)
	}
	storage.ResetStallTimeout(a.ctx)
	return a.to.Write(p)
}

func roundUp(n, unit int64) int64 { return (n + unit - 1) / unit * unit }

// copyDisk reads the clusters that contain data.
func (v *vmWriter) copyDisk(ctx context.Context, index int, size int64, image backup.Image) error {
	var at int64
	for extent, err := range image.Data() {
		if err != nil {
			return err
		}
		at = max(at, extent.Offset-extent.Offset%vma.ClusterSize)
		for end := min(size, roundUp(extent.Offset+extent.Length, vma.ClusterSize)); at < end; {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			data := v.buffer[:min(bufferSize, end-at)]
			if n, err := image.ReadAt(data, at); n < len(data) {
				return fmt.Errorf("at offset %d: %w", at, err)
			}
			if err := v.archive.Write(index, at, data); err != nil {
				return err
			}
			at += int64(len(data))
			v.read += int64(len(data))
			storage.Progress(ctx, v.done+at, v.total)
		}
	}
	v.done += size
	storage.Progress(ctx, v.done, v.total)
	return nil
}

// vmDisks returns the devices of an archive except for the VM's memory, which is not restored.
func vmDisks(h vma.Header) (disks []backup.Disk) {
	for _, d := range h.Devices {
		if d.Name != vma.VMState {
			disks = append(disks, backup.Disk{Device: d.Name, Size: d.Size})
		}
	}
	return disks
}

func readVM(ctx context.Context, plain io.Reader, dst map[string]io.WriterAt) error {
	r, err := vma.NewReader(plain)
	if err != nil {
		return err
	}
	disks := vmDisks(r.Header)
	for device := range dst {
		if !slices.ContainsFunc(disks, func(d backup.Disk) bool { return d.Device == device }) {
			return model.Errorf(model.ErrInvalid, "the backup does not contain the disk %s", device)
		}
	}
	if len(disks) < len(r.Devices) {
		backup.Logf(ctx, "the archive contains the VM's memory, which is not restored")
	}
	for ctx.Err() == nil {
		chunk, err := r.Next()
		done, total := r.Progress()
		storage.Progress(ctx, done, total)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if w := dst[chunk.Device]; w != nil {
			if _, err := w.WriteAt(chunk.Data, chunk.Offset); err != nil {
				return err
			}
		}
	}
	return context.Cause(ctx)
}
