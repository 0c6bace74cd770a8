package repo

import (
	"context"
	"errors"
	"io"
	"sort"
	"sync"

	"golang.org/x/sync/errgroup"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// chunkCacheSize is the capacity of the cache of chunks, in bytes. A file system reads less than a chunk at a time.
	chunkCacheSize = 32 << 20
	// indexCacheSize is the capacity of the cache of indexes, in index entries (spans). The top index of a 4 TiB disk
	// fills a quarter.
	indexCacheSize = 1 << 18
)

// Content is an open backup, which has either Disks or Files.
type Content struct {
	io.Closer
	Disks []backup.DiskReader
	Files *Files
}

// OpenContent opens a backup for reading parts of it. Disks read only the chunks that are asked for, until ctx ends or
// the caller closes the result. The errors are those of backup.Target.
func OpenContent(ctx context.Context, at backup.Repository, name string) (Content, error) {
	t, err := open(ctx, at, defaults())
	if err != nil {
		return Content{}, err
	}
	r, err := t.findRecord(ctx, name)
	if err != nil {
		return Content{}, errors.Join(err, t.Close())
	}
	c := Content{Closer: t, Disks: t.openDisks(ctx, r)}
	if len(r.Tree) > 0 {
		c.Files = &Files{t, name, r.Tree[0]}
	}
	return c, nil
}

func (t *target) openDisks(ctx context.Context, r record) (disks []backup.DiskReader) {
	shared := &randomAccess{target: t, name: r.name()}
	shared.chunks.capacity, shared.indexes.capacity = chunkCacheSize, indexCacheSize
	for _, d := range r.Disks {
		disks = append(disks, backup.DiskReader{
			Device: d.Name, Size: d.Size, Mark: d.Mark,
			ReaderAt: randomDisk{shared, ctx, span{Length: d.Size, Object: d.Object}},
		})
	}
	return disks
}

func (t *target) findRecord(ctx context.Context, name string) (r record, err error) {
	err = t.run(ctx, func(_ context.Context, c *catalog) error {
		r, err = c.find(name)
		return err
	})
	return r, err
}

// randomAccess is what the open disks of a backup share.
type randomAccess struct {
	target  *target
	name    string
	chunks  recentObjects[byte]
	indexes recentObjects[span]
	// reporting serializes the reports of damage.
	reporting sync.Mutex
}

type randomDisk struct {
	*randomAccess
	ctx   context.Context //nolint:containedctx // io.ReaderAt has no place for it
	whole span
}

func (d randomDisk) ReadAt(p []byte, offset int64) (int, error) {
	if offset < 0 || int64(len(p)) > d.whole.Length-offset {
		return 0, io.ErrUnexpectedEOF
	}
	d.target.reading.RLock()
	defer d.target.reading.RUnlock()
	if d.target.closed {
		return 0, model.Errorf(model.ErrUnavailable, "backup %s has been closed; retry", d.name)
	}
	err := d.target.store.run(d.ctx, func(ctx context.Context) error { return d.fill(ctx, p, offset, d.whole, 0) })
	if errors.Is(err, backup.ErrCorrupt) {
		err = d.explainDamage(d.ctx, err)
	}
	if err != nil {
		return 0, err
	}
	return len(p), nil
}

// explainDamage distinguishes damage from the removal of a backup's data after it was deleted.
func (r *randomAccess) explainDamage(ctx context.Context, cause error) error {
	r.reporting.Lock()
	defer r.reporting.Unlock()
	if _, err := r.target.findRecord(ctx, r.name); errors.Is(err, model.ErrNotFound) {
		return model.Errorf(model.ErrNotFound, "backup %s has been deleted; use another backup", r.name)
	}
	return r.target.recordDamage(ctx, r.name, cause)
}

// fill reads p at an offset in the object of s.
func (r *randomAccess) fill(ctx context.Context, p []byte, offset int64, s span, depth int) error {
	if _, _, direct := s.Object.ContentID(); direct {
		data, err := r.chunks.get(key(s), func() ([]byte, error) { return r.target.load(ctx, s.Object, 0) })
		if err != nil {
			return err
		}
		if int64(len(data)) != s.Length {
			return corruptf("chunk %s has an invalid size", s.Object)
		}
		copy(p, data[offset:])
		return nil
	}
	if depth >= maxDepth {
		return corruptf("index %s is nested too deeply", s.Object)
	}
	spans, err := r.indexes.get(key(s), func() ([]span, error) { return r.target.spans(ctx, s.Object, s.Length, 0) })
	if err != nil {
		return err
	}
	var parts errgroup.Group
	parts.SetLimit(readers)
	first := sort.Search(len(spans), func(i int) bool { return spans[i].Start+spans[i].Length > offset })
	for i := first; len(p) > 0; i++ {
		child, within := spans[i], offset-spans[i].Start
		part := p[:min(int64(len(p)), child.Length-within)]
		parts.Go(func() error { return r.fill(ctx, part, within, child, depth+1) })
		p, offset = p[len(part):], offset+int64(len(part))
	}
	return parts.Wait()
}

// recentObjects is a cache with two generations. When the new one reaches half of the capacity, the old one is dropped.
type recentObjects[T any] struct {
	capacity int // in elements

	mu         sync.Mutex
	fresh, old map[span][]T
	used       int
}

func (c *recentObjects[T]) get(key span, load func() ([]T, error)) (value []T, err error) {
	c.mu.Lock()
	value, isFresh := c.fresh[key]
	older, isOld := c.old[key]
	c.mu.Unlock()
	switch {
	case isFresh:
		return value, nil
	case isOld:
		value = older
	default:
		if value, err = load(); err != nil {
			return nil, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.fresh == nil || c.used >= c.capacity/2 {
		c.fresh, c.old, c.used = map[span][]T{}, c.fresh, 0
	}
	c.fresh[key], c.used = value, c.used+len(value)
	return value, nil
}
