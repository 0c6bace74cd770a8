package repo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// readers is the number of concurrent reads, which hide the latency of a remote target.
const readers = 16

func (t *target) Manifest(ctx context.Context, name string) (m backup.Manifest, err error) {
	err = t.run(ctx, func(ctx context.Context, c *catalog) error {
		r, err := c.find(name)
		if err != nil {
			return err
		}
		m = backup.Manifest{Type: r.Type, VMID: r.VMID, Time: r.time()}
		for _, d := range r.Disks {
			m.Disks = append(m.Disks, backup.Disk{Device: d.Name, Size: d.Size, Mark: d.Mark})
		}
		m.Files, err = t.loadFiles(ctx, r)
		return err
	})
	return m, t.recordDamage(ctx, name, err)
}

func (t *target) loadFiles(ctx context.Context, r record) (map[string][]byte, error) {
	files := map[string][]byte{}
	size := 0
	for _, f := range r.Files {
		data, err := t.load(ctx, f.Object, 0)
		if err != nil {
			return nil, err
		}
		if size += len(data); int64(len(data)) != f.Size || size > maxContentSize {
			return nil, corruptf("file %q has an invalid size", f.Name)
		}
		files[f.Name] = data
	}
	return files, nil
}

func (t *target) Read(ctx context.Context, name string, dst backup.Destination) error {
	phase := model.PhaseRestore
	if len(dst.Disks) == 0 && dst.Tree == nil {
		phase = model.PhaseVerify
	}
	read := func(t *target) error {
		return t.run(ctx, func(ctx context.Context, c *catalog) error {
			r, err := c.find(name)
			if err != nil {
				return err
			}
			if dst.Tree != nil && len(r.Tree) == 0 {
				return model.Invalidf("storage", "backup %s has a container's volumes, not its file tree", name)
			}
			storage.Phase(ctx, phase)
			if err := t.read(ctx, r, dst.Disks); err != nil || len(r.Tree) == 0 {
				return err
			}
			return t.readTree(ctx, r.Tree[0], func(files io.Reader) error { return tree.Extract(ctx, files, dst.Tree) })
		})
	}
	if phase == model.PhaseRestore {
		return t.recordDamage(ctx, name, read(t))
	}
	// A restore may use a cached index or catalog. A verification must read them from the target.
	err := t.store.run(ctx, func(ctx context.Context) error {
		operationOf(ctx).meter(ctx, model.PhaseLoadIndex)
		return t.withoutCache(ctx, read)
	})
	return t.recordDamage(ctx, name, err)
}

// recordDamage returns the error of a read. If that is backup.ErrCorrupt, it first records the damage in the
// repository, so that later backups check the data that they reuse.
func (t *target) recordDamage(ctx context.Context, name string, cause error) error {
	if !errors.Is(cause, backup.ErrCorrupt) {
		return cause
	}
	err := t.runWithReserve(ctx, func(ctx context.Context, c *catalog) error { return t.reportDamage(ctx, c, cause) })
	if err != nil {
		backup.Logf(ctx, "warning: the damage could not be recorded in the repository: %v", err)
	}
	return fmt.Errorf("backup %s is corrupt: %w; use another backup, and create a new one", name, cause)
}

func (t *target) read(ctx context.Context, r record, disks map[string]io.WriterAt) error {
	for _, device := range slices.Sorted(maps.Keys(disks)) {
		if !slices.ContainsFunc(r.Disks, func(d part) bool { return d.Name == device }) {
			return model.Errorf(model.ErrNotFound, "backup %s has no disk %s", r.name(), device)
		}
	}
	if _, err := t.load(ctx, r.root, 0); err != nil {
		return err
	}
	if _, err := t.loadFiles(ctx, r); err != nil {
		return err
	}
	reader := &imageReader{target: t, total: totalSize(r.Disks), zero: map[span]bool{}}
	for _, d := range r.Disks {
		workers, working := errgroup.WithContext(ctx)
		workers.SetLimit(readers + 1)
		reader.workers, reader.device, reader.dst = workers, d.Name, disks[d.Name]
		workers.Go(func() error { return reader.walk(working, span{Length: d.Size, Object: d.Object}, 0) })
		if err := workers.Wait(); err != nil {
			return err
		}
	}
	return nil
}

// imageReader reads the disks of a backup, one at a time.
type imageReader struct {
	target  *target
	workers *errgroup.Group
	device  string
	total   int64

	mu   sync.Mutex
	dst  io.WriterAt // nil discards the data
	done int64
	// zero has the objects that were found to be all zeroes, by key. Each is read only a few times.
	zero map[span]bool
}

// skip accounts for a span that is known to be zeroes, and reports whether it is one.
func (r *imageReader) skip(ctx context.Context, s span) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	zero := r.zero[key(s)]
	if zero {
		r.done += s.Length
		operationOf(ctx).progress(ctx, r.done, r.total)
	}
	return zero
}

// walk reads a span whose Start is an offset in the disk.
func (r *imageReader) walk(ctx context.Context, s span, depth int) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if r.skip(ctx, s) {
		return nil
	}
	if _, _, direct := s.Object.ContentID(); direct {
		if s.Length > chunkSize { // the zeroes of an empty segment, which are too large to read in parallel
			return r.copy(ctx, s)
		}
		r.workers.Go(func() error { return r.copy(ctx, s) })
		return nil
	}
	if depth >= maxDepth {
		return corruptf("index %s is nested too deeply", s.Object)
	}
	spans, err := r.target.spans(ctx, s.Object, s.Length, 0)
	if err != nil {
		return err
	}
	for _, child := range spans {
		child.Start += s.Start
		if err := r.walk(ctx, child, depth+1); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(spans, func(c span) bool { return !r.zero[key(c)] }) {
		r.zero[key(s)] = true
	}
	return nil
}

func key(s span) span { return span{Object: s.Object, Length: s.Length} }

func (r *imageReader) copy(ctx context.Context, s span) error {
	data, err := r.target.load(ctx, s.Object, 0)
	if err != nil {
		return err
	}
	if int64(len(data)) != s.Length {
		return corruptf("chunk %s has an invalid size", s.Object)
	}
	zero := isZero(data)
	r.mu.Lock()
	defer r.mu.Unlock()
	if zero {
		r.zero[key(s)] = true
	} else if r.dst != nil && ctx.Err() == nil {
		if _, err := r.dst.WriteAt(data, s.Start); err != nil {
			return fmt.Errorf("write %s: %w", r.device, err)
		}
	}
	r.done += s.Length
	operationOf(ctx).progress(ctx, r.done, r.total)
	return context.Cause(ctx)
}
