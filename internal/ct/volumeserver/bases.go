package volumeserver

import (
	"context"
	"io"
	"os"
	"slices"
	"sync"

	"sauh.dev/sauh/internal/host/reflink"
)

// No dirty bitmap sees the writes to a direct volume. For incremental backups, the server keeps the clone of the image
// that the last backup has read, and compares the next clone's extents with it. The clones have no names, so they last
// only as long as the container runs. They are also dropped when the storage runs low on space, and when they cost too
// much: the first write to a shared block is several times slower, and splits an extent.

const (
	// maxBases bounds a volume's clones, since nothing else removes that of a deleted backup storage.
	maxBases = 4
	// maxNewExtents is how much scattered writes may fragment an image after a backup, before its clones are dropped.
	// An image with more than maxExtents keeps none.
	maxNewExtents, maxExtents = 10_000, 250_000
)

// Clone is a clone of a direct volume's image; see package reflink.
type Clone struct {
	// Track names a series of incremental backups, and Mark the backup that reads this clone.
	Track, Mark string
	// Path is valid until the call returns.
	Path string
}

// Changes are the differences between a clone and the previous one of its track.
type Changes struct {
	// Base is the Mark of the previous clone, or "" if there is none of the same size.
	Base   string
	Ranges []reflink.Range
}

// ChangesIn compares c with the last clone of its track that was passed to [Keep].
func ChangesIn(ctx context.Context, socket string, v Volume, c Clone) (changes Changes, err error) {
	err = send(ctx, socket, request{Volume: v, Compare: &c}, &changes)
	return changes, err
}

// Keep makes c the base of its track.
func Keep(ctx context.Context, socket string, v Volume, c Clone) error {
	return send(ctx, socket, request{Volume: v, Keep: &c}, nil)
}

type base struct {
	Clone
	file *os.File
}

// bases are the clones of one volume.
type bases struct {
	mu  sync.Mutex
	all []base // oldest first
}

func (b *bases) keep(c Clone) error {
	f, err := os.Open(c.Path)
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if i := b.index(c.Track); i >= 0 || len(b.all) == maxBases {
		i = max(i, 0)
		b.all[i].file.Close()
		b.all = slices.Delete(b.all, i, i+1)
	}
	b.all = append(b.all, base{c, f})
	return nil
}

func (b *bases) index(track string) int {
	return slices.IndexFunc(b.all, func(old base) bool { return old.Track == track })
}

func (b *bases) compare(c Clone) (Changes, error) {
	f, err := os.Open(c.Path)
	if err != nil {
		return Changes{}, err
	}
	defer f.Close()
	b.mu.Lock()
	defer b.mu.Unlock()
	i := b.index(c.Track)
	if i < 0 || sizeOf(b.all[i].file) != sizeOf(f) {
		return Changes{}, nil
	}
	ranges, err := reflink.Changes(b.all[i].file, f, reflink.Grain)
	return Changes{b.all[i].Mark, ranges}, err
}

func sizeOf(f *os.File) int64 {
	size, _ := f.Seek(0, io.SeekEnd)
	return size
}

// drop closes all clones. It does not wait for a comparison; the caller repeats it.
func (b *bases) drop() {
	if !b.mu.TryLock() {
		return
	}
	defer b.mu.Unlock()
	for _, old := range b.all {
		old.file.Close()
	}
	b.all = nil
}
