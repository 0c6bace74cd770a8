package repo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"

	"github.com/kopia/kopia/fs"
	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/object"
	"github.com/kopia/kopia/snapshot"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	// maxThreads keeps an operation's memory below 256 MiB. Each needs a pack and kopia's buffers, about 30 MiB.
	maxThreads = 3
	// maxPasses is how often a backup starts before it gives up.
	maxPasses = 3
	// imageSuffix is added to a device to name its file in the snapshot.
	imageSuffix = ".img"
)

// errStale means that an attempt to write a backup relied on data that has since been deleted or found damaged.
var errStale = errors.New("data in the repository was deleted or found damaged during the backup")

func (t *target) Write(ctx context.Context, src backup.Source, o backup.WriteOptions) (backup.Result, error) {
	if err := validate(src); err != nil {
		return backup.Result{}, err
	}
	var result backup.Result
	err := t.run(ctx, func(ctx context.Context, c *catalog) error {
		if err := t.store.reserve(ctx); err != nil {
			return err
		}
		for n := 1; ; n++ {
			p := &pass{target: t, catalog: c, src: src, options: o, result: &result, isRetry: n > 1}
			storage.Phase(ctx, model.PhaseBackup)
			err := t.session(ctx, p.run)
			result.Stored, _, _ = operationOf(ctx).state()
			if n == maxPasses || !errors.Is(err, errStale) && !errors.Is(err, backup.ErrCorrupt) {
				return err
			}
			backup.Logf(ctx, "%v; reading all data again", err)
			if errors.Is(err, backup.ErrCorrupt) {
				if err := t.reportDamage(ctx, c, err); err != nil {
					return err
				}
			}
			if c, err = t.loadCatalog(ctx); err != nil {
				return err
			}
		}
	})
	if errors.Is(err, storage.ErrNoSpace) {
		// The checkpoints would keep the target full for a week longer. If this fails, they expire.
		_ = t.run(ctx, func(ctx context.Context, c *catalog) error {
			_, err := t.dropCheckpoints(ctx, c, checkpointsOf(record{Type: src.Type, VMID: src.VMID}))
			return err
		})
	}
	if err != nil {
		return backup.Result{}, err
	}
	return result, nil
}

func validate(src backup.Source) error {
	if typeName(src.Type) == "" || src.Time.IsZero() {
		return model.Invalidf("type", "a backup requires a known type and a time")
	}
	if src.Tree != nil && (src.Type != backup.Container || len(src.Disks) > 0) {
		return model.Invalidf("type", "only a container has a file tree, in place of its disks")
	}
	names := slices.Collect(maps.Keys(src.Files))
	for _, d := range src.Disks {
		if src.Images[d.Device] == nil || d.Size < 0 {
			return model.Invalidf(d.Device, "the disk has no image")
		}
		names = append(names, d.Device+imageSuffix)
	}
	slices.Sort(names)
	for i, name := range names {
		if strings.Trim(name, ".") == "" || strings.ContainsAny(name, "/\x00") || i > 0 && name == names[i-1] {
			return model.Invalidf("name", "%q is not a unique file name", name)
		}
		if len(src.Files[name]) > maxContentSize {
			return model.Invalidf("name", "file %s is larger than %d MiB", name, maxContentSize>>20)
		}
	}
	return nil
}

// pass is one attempt to write a backup.
type pass struct {
	target  *target
	catalog *catalog
	src     backup.Source
	options backup.WriteOptions
	result  *backup.Result
	// isRetry is set for all passes but the first. Such a pass builds on no earlier backup.
	isRetry bool

	record     record
	writer     *writer
	checkpoint checkpoint
	// bases are the guest's backups that are not known to be damaged, newest first.
	bases   []record
	parents []parent
}

// parent is the backup from which a disk inherits segments.
type parent struct {
	record
	segments []span
}

func (p *pass) run(ctx context.Context, session kopia.DirectRepositoryWriter) error {
	c := p.catalog
	p.record = record{
		Type: p.src.Type, VMID: p.src.VMID, Time: p.src.Time.Unix(), Identity: p.options.Identity,
		Generation: c.damage().Generation,
	}
	p.writer = &writer{target: p.target, session: session, verifyReused: p.isRetry || p.record.Generation != ""}
	p.checkpoint, p.result.Incremental = newCheckpoint(ctx, c.now()), nil
	if err := c.checkNameUnused(p.record.name()); err != nil {
		return err
	}
	for _, r := range c.records() {
		switch {
		case r.guest() != p.record.guest():
		case c.failedVerification(r):
			p.writer.verifyReused = true
		case r.Generation == p.record.Generation && !p.isRetry:
			p.bases = append(p.bases, r)
		}
	}
	slices.SortFunc(p.bases, func(a, b record) int { return cmp.Compare(b.Time, a.Time) })

	for _, name := range slices.Sorted(maps.Keys(p.src.Files)) {
		id, err := p.writer.putAll(ctx, "", p.src.Files[name])
		if err != nil {
			return err
		}
		p.record.Files = append(p.record.Files, part{Name: name, Size: int64(len(p.src.Files[name])), Object: id})
	}
	for _, d := range p.src.Disks {
		if err := p.writeDisk(ctx, d); err != nil {
			return fmt.Errorf("back up %s: %w", d.Device, err)
		}
	}
	if p.src.Tree != nil {
		if err := p.writeTree(ctx); err != nil {
			return err
		}
	}
	root, err := p.writeDirectory(ctx, p.record)
	if err != nil {
		return err
	}
	if err := session.Flush(ctx); err != nil {
		return err
	}
	if n := p.writer.repaired.Load(); n > 0 {
		backup.Logf(ctx, "replaced %d damaged chunks in the repository", n)
	}
	return p.commit(ctx, root)
}

func (c *catalog) checkNameUnused(name string) error {
	if _, ok := c.records()[name]; ok {
		return model.Errorf(model.ErrExists, "backup %s already exists", name)
	}
	return nil
}

// base returns the backup on which a disk can build, and whether the image knows its changes since then.
func (p *pass) base(d backup.Disk) (base record, disk part, isParent bool) {
	mark := p.src.Images[d.Device].Base()
	for _, r := range p.bases {
		for _, old := range r.Disks {
			switch {
			case old.Name != d.Device || old.Size != d.Size || d.Size == 0:
			case mark != "" && old.Mark == mark:
				return r, old, true
			case disk.Name == "" && r.Generation != "":
				base, disk = r, old // it was written with verifyReused, so its chunks are intact
			}
		}
	}
	return base, disk, false
}

func (p *pass) threads() int {
	return min(cmp.Or(max(p.options.Threads, 0), runtime.GOMAXPROCS(0)), maxThreads)
}

func (p *pass) writeDisk(ctx context.Context, d backup.Disk) (err error) {
	var total int64
	for _, d := range p.src.Disks {
		total += d.Size
	}
	before := totalSize(p.record.Disks)
	w := &imageWriter{
		writer: p.writer, image: p.src.Images[d.Device], size: d.Size,
		threads:  p.threads(),
		progress: func(offset int64) { operationOf(ctx).progress(ctx, before+offset, total) },
		checkpoint: func(ctx context.Context, written func() []span) error {
			return p.saveCheckpoint(ctx, d.Device, written)
		},
	}
	if p.options.Threads > maxThreads && before == 0 {
		backup.Logf(ctx, "using %d threads, the limit for a repository", maxThreads)
	}
	base, old, isParent := p.base(d)
	if old.Name != "" {
		if w.base, err = p.target.spans(ctx, old.Object, d.Size, 0); err != nil {
			return err
		}
		if !sameRanges(w.base, divide(d.Size, segmentSize, object.EmptyID)) {
			w.base, isParent = nil, false
		}
	}
	if w.incremental = isParent; !isParent && w.image.Base() != "" {
		backup.Logf(ctx, "%s: reading all data, because the previous backup is missing or may be damaged", d.Device)
	}
	id, err := w.write(ctx)
	p.result.Read += w.read
	if err != nil {
		return err
	}
	w.progress(d.Size)
	if isParent {
		p.parents = append(p.parents, parent{base, w.base})
		p.result.Incremental = append(p.result.Incremental, d.Device)
	}
	p.record.Disks = append(p.record.Disks, part{Name: d.Device, Size: d.Size, Mark: d.Mark, Object: id})
	return nil
}

// writeDirectory stores the snapshot's directory, through which kopia's garbage collection finds the data.
func (p *pass) writeDirectory(ctx context.Context, r record) (*snapshot.DirEntry, error) {
	modified := fs.UTCTimestampFromTime(r.time())
	dir := snapshot.DirManifest{
		StreamType: "kopia:directory",
		Summary:    &fs.DirectorySummary{TotalDirCount: 1, MaxModTime: modified},
	}
	for suffix, parts := range map[string][]part{"": slices.Concat(r.Files, r.Tree), imageSuffix: r.Disks} {
		for _, f := range parts {
			dir.Entries = append(dir.Entries, &snapshot.DirEntry{
				Name: f.Name + suffix, Type: snapshot.EntryTypeFile, Permissions: 0o600, FileSize: f.Size,
				ModTime: modified, ObjectID: f.Object,
			})
			dir.Summary.TotalFileCount++
			dir.Summary.TotalFileSize += f.Size
		}
	}
	slices.SortFunc(dir.Entries, func(a, b *snapshot.DirEntry) int { return cmp.Compare(a.Name, b.Name) })
	id, err := p.writer.putAll(ctx, directoryPrefix, mustJSON(dir))
	return &snapshot.DirEntry{
		Name: r.VMID.String(), Type: snapshot.EntryTypeDirectory, Permissions: 0o700,
		FileSize: dir.Summary.TotalFileSize, ModTime: modified, ObjectID: id, DirSummary: dir.Summary,
	}, err
}

// commit adds the backup to the catalog if everything that it refers to is still there.
func (p *pass) commit(ctx context.Context, root *snapshot.DirEntry) error {
	c, err := p.target.loadCatalog(ctx)
	if err != nil {
		return err
	}
	name := p.record.name()
	if err := c.checkNameUnused(name); err != nil {
		return err
	}
	if c.damage().Generation != p.record.Generation {
		return errStale
	}
	if err := p.checkReferences(ctx, c, root.ObjectID); err != nil {
		return err
	}
	if err := backup.Confirm(ctx); err != nil {
		return err
	}
	entries := []entry{
		c.snapshotEntry(p.record, root),
		c.attribute(notesKind, name, p.options.Notes),
		c.attribute(protectedKind, name, p.options.Protected),
		c.tombstone(entryID(verificationKind, name)),
	}
	entries = append(entries, c.checkpointTombstones(checkpointsOf(p.record))...)
	for _, e := range entries {
		c.entries[e.ID] = e
	}
	p.result.Info = c.info(p.record)
	return writeBatch(ctx, p.writer.session, entries)
}
