package dir

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// This file implements replicas of other nodes' volumes. State files next to an image mark it as a replica and record
// its sync point, the snapshot of the source whose content it has. agent/protocol/snapsync/DESIGN.md describes these
// files and their state after a power loss. The caller serializes the operations on a replica.

var _ storage.Replicator = (*Driver)(nil)

// The kinds of state files, whose names end with the image's name. On disk, "copy" means replica.
const (
	stateReplica  = "copy" // copy.<snapshot>.<id>.<image>: the image is a replica at that sync point
	statePromoted = "was"  // the same, but the replica was promoted
	logFile       = "log"  // log.<id>.<snapshot>.<id>.<image>: the changes since the sync point with the first ID
	newImage      = "new"  // new.<id>.<snapshot>.<id>.<image>: a full image that replaces the replica at that first ID
)

// noSyncPoint is the ID that precedes the first sync point.
const noSyncPoint = "0"

var (
	stateFileName = regexp.MustCompile(`^(copy|was)\.([A-Za-z0-9_-]+)\.([A-Za-z0-9]+)\.((?:vm|base)-.+)$`)
	stepFileName  = regexp.MustCompile(
		`^(log|new)\.([A-Za-z0-9]+)\.([A-Za-z0-9_-]+)\.([A-Za-z0-9]+)\.((?:vm|base)-.+)$`,
	)
)

// step advances a replica from one sync point to the next.
type step struct {
	file string
	kind string // logFile or newImage
	from string // ID of the previous sync point
	to   storage.Mark
}

// replica is the state recorded in the files next to an image.
type replica struct {
	image     string
	exists    bool // whether the image exists
	stateFile string
	kind      string       // stateReplica or statePromoted; "" if there is no state file
	syncPoint storage.Mark // the image's sync point, once the step that leads to it is complete
	steps     []step       // in order
	stray     []string     // files of steps that do not continue the chain
	// partial is the step that is arriving.
	partial partial
}

// readReplica reads the state files of an image.
func readReplica(image string) (replica, error) {
	r := replica{image: image, exists: exists(image)}
	dir, base := filepath.Split(image)
	files, err := readDirIfExists(dir)
	if err != nil {
		return r, err
	}
	var steps []step
	var partials []partial
	for _, f := range files {
		if p, of, ok := parsePartial(dir, f.Name()); ok && of == base {
			partials = append(partials, p)
		}
		if m := stateFileName.FindStringSubmatch(f.Name()); m != nil && m[4] == base {
			r.stateFile, r.kind, r.syncPoint = dir+f.Name(), m[1], storage.Mark{Snapshot: m[2], ID: m[3]}
		}
		if m := stepFileName.FindStringSubmatch(f.Name()); m != nil && m[5] == base {
			steps = append(steps, step{dir + f.Name(), m[1], m[2], storage.Mark{Snapshot: m[3], ID: m[4]}})
		}
	}
	takeStep := func(matches func(step) bool) bool {
		i := slices.IndexFunc(steps, matches)
		if i >= 0 {
			r.steps = append(r.steps, steps[i])
			steps = slices.Delete(steps, i, i+1)
		}
		return i >= 0
	}
	at := r.syncPoint.ID
	if at == "" {
		at = noSyncPoint
	}
	takeStep(func(s step) bool { return s.to.ID == at }) // an interrupted step
	for takeStep(func(s step) bool { return s.from == at }) {
		at = r.steps[len(r.steps)-1].to.ID
	}
	lost := !r.exists && len(r.steps) > 0 && r.steps[0].kind == logFile // the image was removed
	if lost || r.exists && r.kind != stateReplica {
		steps, r.steps = append(steps, r.steps...), nil
	}
	for _, s := range steps {
		r.stray = append(r.stray, s.file)
	}
	for _, p := range partials {
		follows := r.exists && r.kind == stateReplica && (!p.isLog() || p.base == r.newest()) || !r.exists && !p.isLog()
		if follows && r.partial.file == "" {
			r.partial = p
		} else {
			r.stray = append(r.stray, p.file)
		}
	}
	return r, nil
}

func (r replica) dropStray() {
	for _, f := range r.stray {
		_ = os.Remove(f) // at worst it takes space until the next time
	}
}

// isReplica reports whether only ReceiveInto may change the image. That includes a first transfer whose image is not
// yet published.
func (r replica) isReplica() bool { return r.kind == stateReplica || !r.exists && len(r.steps) > 0 }

// syncPoints returns the available sync points.
func (r replica) syncPoints() (all []storage.Mark) {
	if r.stateFile != "" {
		all = append(all, r.syncPoint)
	}
	for _, s := range r.steps {
		if s.to != r.syncPoint {
			all = append(all, s.to)
		}
	}
	return all
}

// newest returns the ID of the latest sync point.
func (r replica) newest() string {
	if all := r.syncPoints(); len(all) > 0 {
		return all[len(all)-1].ID
	}
	return noSyncPoint
}

// Lineage implements storage.Replicator.
func (d *Driver) Lineage(ctx context.Context, volid string) (storage.Lineage, error) {
	path, _, err := d.layout.ParseDisk(volid)
	if err != nil {
		return storage.Lineage{}, err
	}
	return d.call(ctx, "Lineage", func() (storage.Lineage, error) {
		r, err := readReplica(path)
		if err == nil && !r.exists && len(r.steps) == 0 {
			err = fs.ErrNotExist
		}
		return storage.Lineage{Replica: r.isReplica(), Marks: r.syncPoints()}, d.volumeError(volid, err)
	})
}

// SendSince implements storage.Replicator. It always fails, because a file system does not track changes within a file.
// agent/protocol/dirty gets them from QEMU.
func (d *Driver) SendSince(_ context.Context, volid, _, to string, _ io.Writer) error {
	return noSnapshot(volid, to)
}

// ReceiveInto implements storage.Replicator. Both sync points remain available until the previous one is deleted, which
// applies the changes to the image.
func (d *Driver) ReceiveInto(ctx context.Context, volid string, from io.Reader) error {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("volid", "%s is a read-only template volume", volid)
	}
	// The caller must not continue while a checkpoint is being written. The stream ends when ctx does.
	return d.callNoResult(context.WithoutCancel(ctx), streamOp, func() error {
		from = bufio.NewReader(from)
		c, err := storage.ReadChanges(from)
		if err != nil {
			return err
		}
		r, err := readReplica(path)
		// Apply the pending steps first if the first full image is not yet installed, or if the source compares digests
		// with the image.
		compared := c.Segment != nil && c.Segment.Compared && c.From.ID == r.newest()
		if err == nil && (!r.exists || compared) && len(r.steps) > 0 {
			if err := d.applySteps(ctx, path, v.Format, r.newest()); err != nil {
				return err
			}
			r, err = readReplica(path)
		}
		switch {
		case err != nil:
			return d.volumeError(volid, err)
		case r.exists && !r.isReplica():
			return model.Errorf(model.ErrConflict,
				"volume %s is a guest's disk, not a replica: replicating to it would overwrite its data", volid)
		case r.newest() == c.To.ID:
			return c.Parts(from, func(int64, int64, []byte) error { return nil })
		case c.From.ID != "" && r.newest() != c.From.ID:
			return model.Errorf(model.ErrConflict, "the replication stream is not based on the latest sync of "+
				"replica %s: delete the replica and run a full sync", volid)
		}
		r.dropStray()
		if c.Segment != nil {
			err = d.receiveSegment(ctx, r, v.Format, c, from)
		} else if err = d.storageError("receive replica", r.partial.remove()); err == nil {
			err = d.receiveStep(ctx, path, v.Format, r.newest(), c, from)
		}
		if err != nil || r.exists {
			return err
		}
		return d.applySteps(ctx, path, v.Format, c.To.ID)
	})
}

// receiveStep receives a complete step and stores it next to the image.
func (d *Driver) receiveStep(
	ctx context.Context, path string, f storage.Format, since string, c storage.Changes, from io.Reader,
) error {
	dir, base := filepath.Split(path)
	part, err := createPartFile(dir)
	if err != nil {
		return d.storageError("receive replica", err)
	}
	defer func() { _ = os.Remove(part) }()
	kind := logFile
	if c.From.ID == "" {
		kind = newImage
		err = d.createImage(ctx, part, storage.Allocation{Format: f, Size: c.Size})
		if err == nil {
			err = d.applyChanges(ctx, part, f, func(do func(int64, int64, []byte) error) error {
				return c.Parts(from, do)
			})
		}
	} else {
		err = d.writeLog(ctx, part, c, from)
	}
	if err != nil {
		return err
	}
	if err := syncFile(part); err != nil {
		return d.storageError("receive replica", err)
	}
	name := stepName(kind, since, c.To, base)
	return d.storageError("receive replica", errors.Join(os.Rename(part, dir+name), syncFile(dir)))
}

func stepName(kind, since string, to storage.Mark, image string) string {
	return kind + "." + since + "." + to.Snapshot + "." + to.ID + "." + image
}

// writeLog saves a stream to a file.
func (d *Driver) writeLog(ctx context.Context, part string, c storage.Changes, from io.Reader) error {
	f, err := os.OpenFile(part, os.O_WRONLY, 0)
	if err != nil {
		return d.storageError("receive replica", err)
	}
	defer f.Close()
	var writeErr error // of the file, not of the stream
	out := bufio.NewWriterSize(f, 256<<10)
	w, writeErr := storage.WriteChanges(out, c)
	if writeErr == nil {
		err = c.Parts(from, func(offset, length int64, content []byte) error {
			if writeErr = ctx.Err(); writeErr != nil {
				return writeErr
			}
			writeErr = w.Add(offset, length, content)
			return writeErr
		})
	}
	if err != nil && writeErr == nil {
		return err
	}
	return d.storageError("receive replica", errors.Join(writeErr, w.End(), out.Flush()))
}

// applySteps applies steps until the image is at the sync point with the ID until. It is idempotent, and completes an
// interrupted step.
func (d *Driver) applySteps(ctx context.Context, path string, f storage.Format, until string) error {
	for {
		r, err := readReplica(path)
		if err != nil {
			return d.storageError("update replica", err)
		}
		if r.exists && r.kind != stateReplica {
			r.dropStray()
			return model.Errorf(model.ErrConflict,
				"%s was created while a replica with that name was being received; the existing file was not changed",
				filepath.Base(path))
		}
		if len(r.steps) == 0 || r.syncPoint.ID == until && r.steps[0].to.ID != until {
			return nil
		}
		next := r.steps[0]
		if next.to != r.syncPoint {
			if err := r.setSyncPoint(stateReplica, next.to); err != nil {
				return d.storageError("update replica", err)
			}
		}
		if next.kind == newImage {
			err = d.storageError("update replica", r.install(next))
		} else if err = d.applyLog(ctx, next, path, f); err == nil {
			err = d.storageError("update replica", os.Remove(next.file))
		}
		if err != nil {
			return err
		}
		if err := syncFile(filepath.Dir(path)); err != nil {
			return d.storageError("update replica", err)
		}
	}
}

// install replaces the replica with a full image. For a first transfer, it does not overwrite a volume that has taken
// the name meanwhile.
func (r replica) install(s step) error {
	put := os.Rename
	if !r.exists {
		put = os.Link
	}
	if err := put(s.file, r.image); err != nil {
		if !r.exists {
			_ = os.Remove(r.stateFilePath(stateReplica, s.to)) // otherwise that volume would look like a replica
		}
		return err
	}
	if err := os.Remove(s.file); !errors.Is(err, fs.ErrNotExist) { // the file remains after a link or a retry
		return err
	}
	return nil
}

func (r replica) stateFilePath(kind string, at storage.Mark) string {
	dir, base := filepath.Split(r.image)
	return dir + kind + "." + at.Snapshot + "." + at.ID + "." + base
}

// setSyncPoint records the image's sync point.
func (r replica) setSyncPoint(kind string, at storage.Mark) error {
	dir, name := filepath.Dir(r.image), r.stateFilePath(kind, at)
	err := os.ErrNotExist
	if r.stateFile != "" {
		err = os.Rename(r.stateFile, name)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = os.WriteFile(name, nil, 0o644)
	}
	return errors.Join(err, syncFile(dir))
}

// applyLog writes a log into the image.
func (d *Driver) applyLog(ctx context.Context, s step, path string, f storage.Format) error {
	file, err := os.Open(s.file)
	if err != nil {
		return d.storageError("update replica", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return d.storageError("update replica", err)
	}
	storage.Phase(ctx, model.PhaseApplyLog)
	log := bufio.NewReaderSize(storage.ProgressReader(ctx, file, info.Size()), 256<<10)
	c, err := storage.ReadChanges(log)
	if err != nil {
		return err
	}
	v := storage.Volume{Format: f}
	if err := d.statVolume(path, &v); err != nil {
		return d.storageError("update replica", err)
	}
	if v.Size < c.Size {
		if err := d.qemuImg(ctx, "resize", "-q", "-f", string(f), path, strconv.FormatInt(c.Size, 10)); err != nil {
			return err
		}
	}
	return d.applyChanges(ctx, path, f, func(do func(int64, int64, []byte) error) error { return c.Parts(log, do) })
}

// deleteSyncPoint is DeleteSnapshot for a replica: the image advances to the next sync point.
func (d *Driver) deleteSyncPoint(ctx context.Context, volid string, r replica, f storage.Format, name string) error {
	all := r.syncPoints()
	i := slices.IndexFunc(all, func(m storage.Mark) bool { return m.Snapshot == name })
	switch {
	case i < 0:
		return nil
	case i > 0 || len(all) == 1:
		return model.Errorf(storage.ErrInUse, "volume %s is a replica that still needs snapshot %s", volid, name)
	}
	return d.applySteps(ctx, r.image, f, all[1].ID)
}

// Promote implements storage.Replicator.
func (d *Driver) Promote(ctx context.Context, volid string) error {
	return d.withReplica(ctx, volid, func(r replica, f storage.Format) error {
		if !r.isReplica() {
			return nil
		}
		if err := d.applySteps(ctx, r.image, f, r.newest()); err != nil {
			return err
		}
		now, err := readReplica(r.image)
		if err == nil {
			now.dropStray()
			err = errors.Join(now.partial.remove(), now.setSyncPoint(statePromoted, now.syncPoint))
		}
		return d.storageError("promote replica", err)
	})
}

// Demote implements storage.Replicator. It fails for a promoted volume, because the guest's writes cannot be undone.
func (d *Driver) Demote(ctx context.Context, volid, snapshot string) error {
	return d.withReplica(ctx, volid, func(r replica, f storage.Format) error {
		all := r.syncPoints()
		i := slices.IndexFunc(all, func(m storage.Mark) bool { return m.Snapshot == snapshot })
		if i < 0 || !r.isReplica() {
			return noSnapshot(volid, snapshot)
		}
		for _, s := range slices.Backward(r.steps) {
			if s.to.ID == all[i].ID || s.to == r.syncPoint {
				break
			}
			if err := os.Remove(s.file); err != nil {
				return d.storageError("roll back to "+snapshot, err)
			}
		}
		return d.applySteps(ctx, r.image, f, all[i].ID)
	})
}

func (d *Driver) withReplica(ctx context.Context, volid string, do func(replica, storage.Format) error) error {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, "withReplica", func() error {
		r, err := readReplica(path)
		if err == nil && !r.exists && len(r.steps) == 0 {
			err = fs.ErrNotExist
		}
		if err != nil {
			return d.volumeError(volid, err)
		}
		return do(r, v.Format)
	})
}

// Rename implements storage.Replicator.
func (d *Driver) Rename(ctx context.Context, volid, to string) error {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return err
	}
	next, w, err := d.layout.ParseDisk(to)
	if err != nil {
		return err
	}
	if v.VMID != w.VMID || v.Format != w.Format || storage.IsBase(volid) != storage.IsBase(to) {
		return model.Invalidf("to", "%s is not a valid name for volume %s", to, volid)
	}
	return d.callNoResult(ctx, "Rename", func() error {
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if exists(next) {
			return model.Errorf(storage.ErrExists, "volume %s already exists", to)
		}
		snaps, err := rawSnapshots(path)
		for _, name := range snaps {
			err = errors.Join(err, os.Rename(SnapshotPath(path, name), SnapshotPath(next, name)))
		}
		if err == nil {
			err = os.Rename(path, next)
		}
		return d.volumeError(volid, errors.Join(err, removeStateFiles(path), syncFile(filepath.Dir(path))))
	})
}

// removeStateFiles removes all state files of a deleted image.
func removeStateFiles(path string) error {
	r, err := readReplica(path)
	if err != nil {
		return err
	}
	for _, s := range r.steps {
		r.stray = append(r.stray, s.file)
	}
	if r.stateFile != "" {
		r.stray = append(r.stray, r.stateFile)
	}
	for _, f := range r.stray {
		err = errors.Join(err, os.Remove(f))
	}
	return errors.Join(err, r.partial.remove())
}

// Scratch creates a sparse file of size bytes next to a volume, for the blocks that a guest overwrites while its disk
// is read. Call release as soon as QEMU has opened it: that unlinks the file, so no crash can leave it behind. release
// never removes another file that has taken the name.
func (d *Driver) Scratch(ctx context.Context, volid string, size int64) (path string, release func(), err error) {
	image, _, err := d.layout.ParseDisk(volid)
	if err != nil {
		return "", nil, err
	}
	made, err := d.call(ctx, "Scratch", func() (scratch, error) {
		s, err := makeScratch(filepath.Dir(image), size)
		return s, d.storageError("create scratch file for "+volid, err)
	})
	return made.path, made.remove, err
}

// ReadRaw returns the content of a raw volume of at most limit bytes. The volume may be in use, in which case the
// result may include some concurrent writes.
func (d *Driver) ReadRaw(ctx context.Context, volid string, limit int64) ([]byte, error) {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return nil, err
	}
	if v.Format != storage.Raw {
		return nil, model.Invalidf("volid", "%s is %s, not raw", volid, v.Format)
	}
	return d.call(ctx, "ReadRaw", func() ([]byte, error) {
		f, err := os.Open(path)
		if err != nil {
			return nil, d.volumeError(volid, err)
		}
		defer f.Close()
		all, err := io.ReadAll(io.LimitReader(f, limit+1))
		if err == nil && int64(len(all)) > limit {
			return nil, model.Invalidf("volid", "%s is larger than %d bytes", volid, limit)
		}
		return all, d.volumeError(volid, err)
	})
}

// scratch is a file created by [Driver.Scratch].
type scratch struct {
	path string
	info fs.FileInfo
}

func makeScratch(dir string, size int64) (s scratch, err error) {
	if s.path, err = createPartFile(dir); err != nil {
		return scratch{}, err
	}
	if s.info, err = os.Lstat(s.path); err != nil {
		return scratch{}, err
	}
	if err = os.Truncate(s.path, size); err != nil {
		s.remove()
		return scratch{}, err
	}
	return s, nil
}

func (s scratch) remove() {
	if now, err := os.Lstat(s.path); err == nil && now.Mode().IsRegular() && os.SameFile(now, s.info) {
		_ = os.Remove(s.path) // at worst removeOldParts removes it
	}
}
