package imagesource

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/fetch"
)

const (
	// partLifetime is how long an unfinished download is kept.
	partLifetime = 7 * 24 * time.Hour
	// reservedFreeSpace is how many bytes stay free on the file system, which may also hold the cluster's etcd
	// database. On a small file system, a tenth of its size stays free.
	reservedFreeSpace = 1 << 30
	// spaceCheckStep is how much is written between two checks of the free space.
	spaceCheckStep = 16 << 20
	// lockInterval is short compared with a download.
	lockInterval = 50 * time.Millisecond
)

// partialDownload is a locked file with the start of a download. It is named after the checksum of the complete file,
// so the parts of two versions are never joined.
type partialDownload struct {
	file *os.File
	size int64
	keep bool // close does not remove the file
}

// openPartial waits until no other download uses the file.
func openPartial(ctx context.Context, dir, name string) (*partialDownload, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	removeOldParts(dir)
	for {
		p, err := tryOpenPartial(filepath.Join(dir, name))
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return p, err
		}
		if !wait.Sleep(ctx, lockInterval) {
			return nil, context.Cause(ctx)
		}
	}
}

func tryOpenPartial(path string) (*partialDownload, error) {
	f, err := sys.TryLockFile(path)
	if err != nil {
		return nil, err
	}
	opened, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, err
	}
	if named, err := os.Stat(path); err != nil || !os.SameFile(opened, named) { // its last owner has just removed it
		f.Close()
		return nil, unix.EWOULDBLOCK
	}
	return &partialDownload{file: f, size: opened.Size()}, nil
}

func removeOldParts(dir string) {
	entries, _ := os.ReadDir(dir) // the next download retries
	for _, e := range entries {
		if info, err := e.Info(); err != nil || time.Since(info.ModTime()) < partLifetime {
			continue
		}
		if p, err := tryOpenPartial(filepath.Join(dir, e.Name())); err == nil {
			p.close()
		}
	}
}

func (p *partialDownload) close() {
	if !p.keep {
		_ = os.Remove(p.file.Name()) // if this fails, removeOldParts removes it later
	}
	p.file.Close()
}

func (p *partialDownload) reader() io.Reader { return io.NewSectionReader(p.file, 0, p.size) }

func (p *partialDownload) truncate(size int64) error {
	p.size = size
	return p.file.Truncate(size)
}

// append adds all of r. total is the size of the whole file, or 0.
func (p *partialDownload) append(ctx context.Context, r io.Reader, total int64) error {
	start := p.size
	r = storage.ProgressReader(storage.WithProgress(ctx, func(done, _ int64) {
		storage.Progress(ctx, start+done, total)
	}), r, 0)
	for {
		if err := p.checkSpace(total - p.size); err != nil {
			return err
		}
		n, err := io.CopyN(io.NewOffsetWriter(p.file, p.size), r, spaceCheckStep)
		if p.size += n; errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func (p *partialDownload) checkSpace(more int64) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(p.file.Fd()), &fs); err != nil {
		return err
	}
	free, needed := int64(fs.Bavail)*fs.Bsize, max(more, 0)+min(reservedFreeSpace, int64(fs.Blocks)*fs.Bsize/10)
	if free < needed {
		return model.Errorf(storage.ErrNoSpace, "the download needs %s of free space in %s, which has %s",
			units.FormatBytes(needed), filepath.Dir(p.file.Name()), units.FormatBytes(free))
	}
	return nil
}

func (p *partialDownload) verify(ctx context.Context, sum fetch.Checksum) error {
	checked, err := sum.Reader(storage.ProgressReader(ctx, p.reader(), p.size))
	if err == nil {
		_, err = io.Copy(io.Discard, checked)
	}
	return err
}
