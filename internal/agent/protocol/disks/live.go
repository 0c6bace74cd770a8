package disks

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"

	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/qmp"
)

// liveCopy describes the clone of a running guest.
type liveCopy struct {
	CloneRequest
	name    string // the name of the new volume, if there is only one; "" for the next free disk name
	from    *pveconf.Guest
	process Process
	record  func(disk, storage.Volume) error // records a volume in the clone's configuration
	logf    Logf
}

// copyLive copies disks of a running guest, as they all are at the start of the copy. QEMU never opens the new
// volumes, so their storage cannot affect the guest.
func (s *Service) copyLive(ctx context.Context, all []disk, c liveCopy) error {
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := copyContext(ctx)
	defer cancel()
	m := machine{c.process}
	targets := make([]string, len(all))
	for i, d := range all {
		a := storage.Allocation{
			VMID: c.NewID, Name: c.name, Format: s.formatOn(ctx, d, c.Storage, c.Format, c.logf), Size: minSize(d.key),
		}
		v, err := s.allocateLike(ctx, d.volume, c.Storage, a)
		if err == nil {
			err = c.record(d, v) // before it is filled, so that it is never lost
		}
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
		targets[i] = v.ID
	}
	in, err := s.captureLive(ctx, m, all, capture.Request{ID: m.Spec().VMID, Config: c.from, Logf: c.logf})
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseCopy)
	// A target that hangs can block the copy beyond ctx, and the capture must not wait for that.
	_, err = storage.CallOrAbandon(ctx, func() (bool, error) {
		return true, s.copyCaptured(ctx, in, all, targets, c.logf)
	},
		func(error) error { return context.Cause(ctx) })
	// The short timeouts apply again: a capture that does not end in time is left to Reconcile.
	ctx = qmp.WithCommandTimeout(ctx, 0)
	if err != nil {
		return errors.Join(in.explain(ctx, m, err), in.end(ctx, false))
	}
	if err := in.end(ctx, false); err != nil { // the copy is complete nevertheless
		c.logf("WARN: %v", err)
	}
	return nil
}

// copyCaptured copies the captured disks to their target volumes.
func (s *Service) copyCaptured(ctx context.Context, in *liveCapture, all []disk, targets []string, logf Logf) error {
	defer context.AfterFunc(ctx, in.view.Disconnect)()
	sources := make([]*nbd.Conn, len(in.view.Exports))
	var done, total int64
	for i, e := range in.view.Exports { // open all of them now, because QEMU may limit the time until a handshake
		var err error
		if sources[i], err = nbd.Open(ctx, e.Conn, e.Name, nbd.Allocation); err != nil {
			return err
		}
		total += e.Size
	}
	paced := storage.RateLimited(ctx, io.Discard, storage.Bandwidth(ctx))
	for i, d := range all {
		var copied int64
		err := s.write(ctx, targets[i], func(to *nbd.Image) error {
			if d.key == tpmState {
				return writeData(to, in.tpm, 0)
			}
			from := sources[in.index[d.key]]
			defer func() { done += from.Size() }()
			return readData(ctx, from, func(data []byte, offset int64) error {
				storage.Progress(ctx, done+offset, total)
				copied += int64(len(data))
				if _, err := paced.Write(data); err != nil {
					return err
				}
				return writeData(to, data, offset)
			})
		})
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, cmp.Or(context.Cause(ctx), err))
		}
		storage.Progress(ctx, done, total)
		if d.key != tpmState {
			logf("%s: %s copied", d.key, units.FormatBytes(copied))
		}
	}
	return nil
}

// write opens a volume for f, and returns when what f wrote is durable.
func (s *Service) write(ctx context.Context, volume string, f func(*nbd.Image) error) error {
	path, format, err := s.file(ctx, volume)
	if err != nil {
		return err
	}
	image, err := nbd.OpenImage(ctx, path, string(format))
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, image.Abort)()
	if err = f(image); err == nil {
		err = syncImage(ctx, path) // with progress, unlike the flush of Close
	}
	err = cmp.Or(err, image.Close())
	refusal := new(nbd.Error)
	if errors.Is(err, syscall.ENOSPC) || errors.As(err, &refusal) && refusal.Errno == uint32(syscall.ENOSPC) {
		return model.Errorf(storage.ErrNoSpace, "storage %s is full; free some space, or choose another storage",
			storageOf(volume))
	}
	return err
}

// readData passes the parts of an image that are not known to be zeroes to f, which must not keep them.
func readData(ctx context.Context, from *nbd.Conn, f func(data []byte, offset int64) error) error {
	buffer := make([]byte, nbd.MaxRequest)
	for at := int64(0); at < from.Size(); {
		parts, err := from.Status(nbd.Allocation, at, from.Size()-at)
		if err != nil {
			return err
		}
		storage.ResetStallTimeout(ctx)
		for _, p := range parts {
			end := p.Offset + p.Length
			for ; at < end && p.Flags&nbd.Zero == 0; at += nbd.MaxRequest {
				data := buffer[:min(end-at, nbd.MaxRequest)]
				if _, err := from.Read(data, at); err != nil {
					return err
				}
				if err := f(data, at); err != nil {
					return err
				}
			}
			at = end
		}
	}
	return nil
}

// writeData writes to a new volume, and skips zeroes so that it stays sparse.
func writeData(to *nbd.Image, data []byte, offset int64) error {
	for part := range slices.Chunk(data, nbd.MaxRequest) {
		if bytes.Count(part, []byte{0}) != len(part) {
			if err := to.Write(part, offset); err != nil {
				return err
			}
		}
		offset += int64(len(part))
	}
	return nil
}

// allocateLike allocates a volume as large as another one, on a storage, "" for its own. a.Size is a minimum.
func (s *Service) allocateLike(ctx context.Context, volume, to string, a storage.Allocation) (storage.Volume, error) {
	src, err := s.inspectVolume(ctx, volume)
	if err != nil {
		return storage.Volume{}, err
	}
	drv, err := s.Storage(cmp.Or(to, storageOf(volume)))
	if err != nil {
		return storage.Volume{}, err
	}
	if a.Format == "" {
		a.Format = storage.FormatOn(drv, storage.FormatOf(volume, storage.Raw))
	}
	a.Size, a.DataSize = max(a.Size, src.Size), min(src.Used, src.Size)
	storage.Phase(ctx, model.PhaseAllocate)
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	return drv.Allocate(ctx, a)
}

// file attaches a volume, and returns what QEMU opens.
func (s *Service) file(ctx context.Context, volume string) (string, storage.Format, error) {
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return "", "", err
	}
	ctx, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()
	image, err := drv.Attach(ctx, volume)
	return image.Path, image.Format, err
}
