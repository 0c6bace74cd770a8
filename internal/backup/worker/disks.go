package worker

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"slices"
	"sync"
	"syscall"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// limiter applies one bandwidth limit to all disks of an operation.
type limiter struct {
	mu          sync.Mutex
	rateLimited io.Writer // guarded by mu
	// reportProgress resets the stall timeout during work that transfers no data.
	reportProgress func()
}

func newLimiter(ctx context.Context) *limiter {
	return &limiter{
		rateLimited:    storage.RateLimited(ctx, io.Discard, storage.Bandwidth(ctx)),
		reportProgress: func() { storage.ResetStallTimeout(ctx) },
	}
}

// wait blocks until the limit allows p.
func (f *limiter) wait(p []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	_, err := f.rateLimited.Write(p)
	return err
}

// image is an open backup.Export.
type image interface {
	backup.Image
	size() int64
	close()
}

func openExport(ctx context.Context, device string, e backup.Export, f *limiter, d *discarder) (image, error) {
	switch {
	case e.Socket != nil:
		conn, err := net.FileConn(e.Socket)
		if err != nil {
			return nil, err
		}
		contexts := []string{nbd.Allocation}
		if e.Bitmap != "" {
			contexts = append(contexts, nbd.Dirty(e.Bitmap))
		}
		c, err := nbd.Open(ctx, conn, e.Name, contexts...)
		if err != nil {
			return nil, err
		}
		s := &nbdImage{
			Conn: c, device: device, export: e, limiter: f, closeConn: c.Close, stop: context.AfterFunc(ctx, c.Abort),
		}
		if e.Discard {
			s.cursor = d.add(c)
		}
		return s, nil
	case e.Path != "":
		open := nbd.ReadImage
		if e.NoLock {
			open = nbd.ReadUnlocked
		}
		i, err := open(ctx, e.Path, e.Format)
		if err != nil {
			return nil, err
		}
		return &nbdImage{
			Conn: i.Conn, device: device, export: e, limiter: f, closeConn: i.Close,
			stop: context.AfterFunc(ctx, i.Abort),
		}, nil
	}
	return memoryImage{bytes.NewReader(e.Data)}, nil
}

// nbdImage is a disk that an NBD server exports.
type nbdImage struct {
	*nbd.Conn
	device    string
	export    backup.Export
	limiter   *limiter
	closeConn func() error
	stop      func() bool
	cursor    *cursor
}

func (s *nbdImage) size() int64 { return s.Size() }

func (s *nbdImage) close() {
	s.stop()
	_ = s.closeConn() // it was only read
}

func (s *nbdImage) ReadAt(p []byte, offset int64) (n int, err error) {
	wanted := len(p)
	p = p[:max(0, min(int64(wanted), s.Size()-offset))]
	if err := s.cursor.advance(offset); err != nil {
		return 0, fmt.Errorf("read disk %s: %w", s.device, err)
	}
	for n < len(p) {
		part := p[n:min(len(p), n+nbd.MaxRequest)]
		if _, err := s.Read(part, offset+int64(n)); err != nil {
			return n, fmt.Errorf("read disk %s: %w", s.device, err)
		}
		n += len(part)
		if err := s.limiter.wait(part); err != nil {
			return n, err
		}
	}
	if n < wanted {
		return n, io.EOF
	}
	return n, nil
}

func (s *nbdImage) Base() string {
	if s.export.Socket != nil && s.export.Bitmap == "" {
		return ""
	}
	return s.export.Base
}

func (s *nbdImage) Data() iter.Seq2[backup.Extent, error] {
	return s.extents(nbd.Allocation, func(flags uint32) bool { return flags&nbd.Zero == 0 })
}

func (s *nbdImage) Changes() iter.Seq2[backup.Extent, error] {
	if s.export.Socket == nil {
		return func(yield func(backup.Extent, error) bool) {
			for _, e := range s.export.Changes {
				if !yield(e, nil) {
					return
				}
			}
		}
	}
	return s.extents(nbd.Dirty(s.export.Bitmap), func(flags uint32) bool { return flags != 0 })
}

func (s *nbdImage) extents(metaContext string, wanted func(flags uint32) bool) iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		for at := int64(0); at < s.Size(); {
			var parts []nbd.Extent
			err := s.cursor.checkNotDiscarded(at)
			if err == nil {
				parts, err = s.Status(metaContext, at, s.Size()-at)
			}
			if err != nil {
				yield(backup.Extent{}, fmt.Errorf("read the block status of disk %s: %w", s.device, err))
				return
			}
			s.limiter.reportProgress()
			for _, p := range parts {
				at += p.Length
				if wanted(p.Flags) && !yield(backup.Extent{Offset: p.Offset, Length: p.Length}, nil) {
					return
				}
			}
		}
		s.cursor.finish()
	}
}

// memoryImage is a disk in memory.
type memoryImage struct{ *bytes.Reader }

func (s memoryImage) size() int64 { return s.Size() }
func (memoryImage) close()        {}
func (memoryImage) Base() string  { return "" }

func (s memoryImage) Data() iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		if s.Size() > 0 {
			yield(backup.Extent{Length: s.Size()}, nil)
		}
	}
}

func (s memoryImage) Changes() iter.Seq2[backup.Extent, error] { return s.Data() }

// volume is an open backup.Volume.
type volume struct {
	image   *nbd.Writer
	device  string
	limiter *limiter
	stop    func() bool
}

func openVolume(ctx context.Context, device string, v backup.Volume, f *limiter) (*volume, error) {
	i, err := nbd.OpenWriter(ctx, v.Path, v.Format)
	if err != nil {
		return nil, fmt.Errorf("open the new volume of %s: %w", device, err)
	}
	return &volume{image: i, device: device, limiter: f, stop: context.AfterFunc(ctx, i.Abort)}, nil
}

// WriteAt only queues the data. If it cannot be written, a later call or close fails.
func (v *volume) WriteAt(p []byte, offset int64) (n int, err error) {
	if offset < 0 || int64(len(p)) > v.image.Size()-offset {
		return 0, fmt.Errorf("the backup of %s is larger than its new volume of %d bytes", v.device, v.image.Size())
	}
	for part := range slices.Chunk(p, nbd.MaxRequest) {
		if err := v.image.Write(part, offset+int64(n)); err != nil {
			return n, v.explain(err)
		}
		n += len(part)
		if err := v.limiter.wait(part); err != nil {
			return n, err
		}
	}
	return n, nil
}

// close returns when all data is durable.
func (v *volume) close() error {
	defer v.stop()
	return v.explain(v.image.Close())
}

func (v *volume) explain(err error) error {
	var refused *nbd.Error
	switch {
	case err == nil:
		return nil
	case errors.As(err, &refused) && refused.Errno == uint32(syscall.ENOSPC):
		return model.Errorf(storage.ErrNoSpace, "the storage of the new volume of %s is full; free some space, or "+
			"restore to another storage", v.device)
	}
	return fmt.Errorf("write the new volume of %s: %w", v.device, err)
}
