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

// Replicas of other nodes' volumes. An image that is one has files beside it which say so, and of which moment it is; agent/protocol/snapsync/DESIGN.md tells which they are and what
// is there after a loss of power. Whoever calls sees to it that one thing at a time is done with a replica.

var _ storage.Replicator = (*Driver)(nil)

// What the files beside a replica say. Their names end with the image's.
const (
	isCopy   = "copy" // copy.<snapshot>.<id>.<image>: it is a replica of that moment
	wasCopy  = "was"  // the same, and it became a guest's own then
	logFile  = "log"  // log.<id>.<snapshot>.<id>.<image>: what changed since the moment with the first id
	newImage = "new"  // new.<id>.<snapshot>.<id>.<image>: an image to stand in its place after that moment
)

// nothing stands for the id of a moment before the first.
const nothing = "0"

var (
	markName = regexp.MustCompile(`^(copy|was)\.([A-Za-z0-9_-]+)\.([A-Za-z0-9]+)\.((?:vm|base)-.+)$`)
	nextName = regexp.MustCompile(`^(log|new)\.([A-Za-z0-9]+)\.([A-Za-z0-9_-]+)\.([A-Za-z0-9]+)\.((?:vm|base)-.+)$`)
)

// step leads a replica from one moment to the next.
type step struct {
	file string
	kind string // logFile or newImage
	from string // the id of the moment before
	to   storage.Mark
}

// replica is what the files beside an image say.
type replica struct {
	image string
	there bool // the image is
	mark  string
	kind  string       // isCopy or wasCopy, "" for no mark
	at    storage.Mark // the image's moment, as soon as a step that leads to it is done
	steps []step       // in order
	stray []string     // files of steps that lead from nowhere
	// partial is the step that is arriving.
	partial partial
}

// look reads them.
func look(image string) (replica, error) {
	r := replica{image: image, there: exists(image)}
	dir, base := filepath.Split(image)
	files, err := entries(dir)
	if err != nil {
		return r, err
	}
	var steps []step
	var partials []partial
	for _, f := range files {
		if p, of, ok := parsePartial(dir, f.Name()); ok && of == base {
			partials = append(partials, p)
		}
		if m := markName.FindStringSubmatch(f.Name()); m != nil && m[4] == base {
			r.mark, r.kind, r.at = dir+f.Name(), m[1], storage.Mark{Snapshot: m[2], ID: m[3]}
		}
		if m := nextName.FindStringSubmatch(f.Name()); m != nil && m[5] == base {
			steps = append(steps, step{dir + f.Name(), m[1], m[2], storage.Mark{Snapshot: m[3], ID: m[4]}})
		}
	}
	take := func(leads func(step) bool) bool {
		i := slices.IndexFunc(steps, leads)
		if i >= 0 {
			r.steps = append(r.steps, steps[i])
			steps = slices.Delete(steps, i, i+1)
		}
		return i >= 0
	}
	at := r.at.ID
	if at == "" {
		at = nothing
	}
	take(func(s step) bool { return s.to.ID == at }) // it was begun
	for take(func(s step) bool { return s.from == at }) {
		at = r.steps[len(r.steps)-1].to.ID
	}
	lost := !r.there && len(r.steps) > 0 && r.steps[0].kind == logFile // somebody has removed the image
	if lost || r.there && r.kind != isCopy {
		steps, r.steps = append(steps, r.steps...), nil
	}
	for _, s := range steps {
		r.stray = append(r.stray, s.file)
	}
	for _, p := range partials {
		follows := r.there && r.kind == isCopy && (!p.isLog() || p.base == r.newest()) || !r.there && !p.isLog()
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

// isReplica: only ReceiveInto changes it. The first copy is one before its image has its name.
func (r replica) isReplica() bool { return r.kind == isCopy || !r.there && len(r.steps) > 0 }

// marks are the moments that can be had.
func (r replica) marks() (all []storage.Mark) {
	if r.mark != "" {
		all = append(all, r.at)
	}
	for _, s := range r.steps {
		if s.to != r.at {
			all = append(all, s.to)
		}
	}
	return all
}

// newest is the id of the last moment.
func (r replica) newest() string {
	if all := r.marks(); len(all) > 0 {
		return all[len(all)-1].ID
	}
	return nothing
}

// Lineage implements storage.Replicator.
func (d *Driver) Lineage(ctx context.Context, volid string) (storage.Lineage, error) {
	path, _, err := d.layout.Disk(volid)
	if err != nil {
		return storage.Lineage{}, err
	}
	return within(ctx, d, "Lineage", func() (storage.Lineage, error) {
		r, err := look(path)
		if err == nil && !r.there && len(r.steps) == 0 {
			err = fs.ErrNotExist
		}
		return storage.Lineage{Replica: r.isReplica(), Marks: r.marks()}, d.volumeError(volid, err)
	})
}

// SendSince implements storage.Replicator. A file system does not know what has changed in a file, so there is nothing to be had: agent/protocol/dirty asks QEMU.
func (d *Driver) SendSince(_ context.Context, volid, _, to string, _ io.Writer) error {
	return noSnapshot(volid, to)
}

// ReceiveInto implements storage.Replicator. The image is changed when the moment before the new one is deleted, and until then there are both.
func (d *Driver) ReceiveInto(ctx context.Context, volid string, from io.Reader) error {
	path, v, err := d.layout.Disk(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(volid) {
		return model.Invalidf("volid", "%s is a read-only template volume", volid)
	}
	// The caller must not go on while a checkpoint is still being written. The stream ends when ctx does.
	return d.change(context.WithoutCancel(ctx), stream, func() error {
		from = bufio.NewReader(from)
		c, err := storage.ReadChanges(from)
		if err != nil {
			return err
		}
		r, err := look(path)
		// The first copy may lack its name, and an image is compared with its logs applied.
		compared := c.Segment != nil && c.Segment.Compared && c.From.ID == r.newest()
		if err == nil && (!r.there || compared) && len(r.steps) > 0 {
			if err := d.goOn(ctx, path, v.Format, r.newest()); err != nil {
				return err
			}
			r, err = look(path)
		}
		switch {
		case err != nil:
			return d.volumeError(volid, err)
		case r.there && !r.isReplica():
			return model.Errorf(model.ErrConflict, "volume %s is a guest's disk, not a replica: replicating to it would overwrite its data", volid)
		case r.newest() == c.To.ID:
			return c.Parts(from, func(int64, int64, []byte) error { return nil })
		case c.From.ID != "" && r.newest() != c.From.ID:
			return model.Errorf(model.ErrConflict, "the replication stream is not based on the latest sync of replica %s: delete the replica and run a full sync", volid)
		}
		r.dropStray()
		if c.Segment != nil {
			err = d.receiveSegment(ctx, r, v.Format, c, from)
		} else if err = d.translate("receive replica", r.partial.remove()); err == nil {
			err = d.receiveStep(ctx, path, v.Format, r.newest(), c, from)
		}
		if err != nil || r.there {
			return err
		}
		return d.goOn(ctx, path, v.Format, c.To.ID)
	})
}

// receiveStep puts a step that has come whole beside the image.
func (d *Driver) receiveStep(ctx context.Context, path string, f storage.Format, since string, c storage.Changes, from io.Reader) error {
	dir, base := filepath.Split(path)
	part, err := makePart(dir)
	if err != nil {
		return d.translate("receive replica", err)
	}
	defer func() { _ = os.Remove(part) }()
	kind := logFile
	if c.From.ID == "" {
		kind = newImage
		err = d.createImage(ctx, part, storage.Allocation{Format: f, Size: c.Size})
		if err == nil {
			err = d.carryOut(ctx, part, f, func(do func(int64, int64, []byte) error) error { return c.Parts(from, do) })
		}
	} else {
		err = d.keepLog(ctx, part, c, from)
	}
	if err != nil {
		return err
	}
	if err := syncFile(part); err != nil {
		return d.translate("receive replica", err)
	}
	name := stepName(kind, since, c.To, base)
	return d.translate("receive replica", errors.Join(os.Rename(part, dir+name), syncFile(dir)))
}

func stepName(kind, since string, to storage.Mark, image string) string {
	return kind + "." + since + "." + to.Snapshot + "." + to.ID + "." + image
}

// keepLog writes a stream down as it came.
func (d *Driver) keepLog(ctx context.Context, part string, c storage.Changes, from io.Reader) error {
	f, err := os.OpenFile(part, os.O_WRONLY, 0)
	if err != nil {
		return d.translate("receive replica", err)
	}
	defer f.Close()
	var full error // of the file, not of the stream
	out := bufio.NewWriterSize(f, 256<<10)
	w, full := storage.WriteChanges(out, c)
	if full == nil {
		err = c.Parts(from, func(offset, length int64, content []byte) error {
			if full = ctx.Err(); full != nil {
				return full
			}
			full = w.Add(offset, length, content)
			return full
		})
	}
	if err != nil && full == nil {
		return err
	}
	return d.translate("receive replica", errors.Join(full, w.End(), out.Flush()))
}

// goOn brings the image of a replica to a moment that is there. It may be repeated, and ends what was begun.
func (d *Driver) goOn(ctx context.Context, path string, f storage.Format, until string) error {
	for {
		r, err := look(path)
		if err != nil {
			return d.translate("update replica", err)
		}
		if r.there && r.kind != isCopy {
			r.dropStray()
			return model.Errorf(model.ErrConflict, "%s was created while a replica with that name was being received; the existing file was not changed", filepath.Base(path))
		}
		if len(r.steps) == 0 || r.at.ID == until && r.steps[0].to.ID != until {
			return nil
		}
		next := r.steps[0]
		if next.to != r.at {
			if err := r.setMark(isCopy, next.to); err != nil {
				return d.translate("update replica", err)
			}
		}
		if next.kind == newImage {
			err = d.translate("update replica", r.stand(next))
		} else if err = d.putIn(ctx, next, path, f); err == nil {
			err = d.translate("update replica", os.Remove(next.file))
		}
		if err != nil {
			return err
		}
		if err := syncFile(filepath.Dir(path)); err != nil {
			return d.translate("update replica", err)
		}
	}
}

// stand gives a whole image the replica's place. Where there is none yet, a volume that has got the name meanwhile keeps it.
func (r replica) stand(s step) error {
	put := os.Rename
	if !r.there {
		put = os.Link
	}
	if err := put(s.file, r.image); err != nil {
		if !r.there {
			_ = os.Remove(r.markOf(isCopy, s.to)) // or that volume would pass for a copy
		}
		return err
	}
	if err := os.Remove(s.file); !errors.Is(err, fs.ErrNotExist) { // a link leaves it, and so does a second try
		return err
	}
	return nil
}

func (r replica) markOf(kind string, at storage.Mark) string {
	dir, base := filepath.Split(r.image)
	return dir + kind + "." + at.Snapshot + "." + at.ID + "." + base
}

// setMark says of which moment the image is.
func (r replica) setMark(kind string, at storage.Mark) error {
	dir, name := filepath.Dir(r.image), r.markOf(kind, at)
	err := os.ErrNotExist
	if r.mark != "" {
		err = os.Rename(r.mark, name)
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = os.WriteFile(name, nil, 0o644)
	}
	return errors.Join(err, syncFile(dir))
}

// putIn writes a log into the image.
func (d *Driver) putIn(ctx context.Context, s step, path string, f storage.Format) error {
	file, err := os.Open(s.file)
	if err != nil {
		return d.translate("update replica", err)
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return d.translate("update replica", err)
	}
	storage.Phase(ctx, model.PhaseApplyLog)
	log := bufio.NewReaderSize(storage.Counted(ctx, file, info.Size()), 256<<10)
	c, err := storage.ReadChanges(log)
	if err != nil {
		return err
	}
	v := storage.Volume{Format: f}
	if err := d.measure(path, &v); err != nil {
		return d.translate("update replica", err)
	}
	if v.Size < c.Size {
		if err := d.qemuImg(ctx, "resize", "-q", "-f", string(f), path, strconv.FormatInt(c.Size, 10)); err != nil {
			return err
		}
	}
	return d.carryOut(ctx, path, f, func(do func(int64, int64, []byte) error) error { return c.Parts(log, do) })
}

// dropMark is DeleteSnapshot for a replica: the image goes on to the next moment.
func (d *Driver) dropMark(ctx context.Context, volid string, r replica, f storage.Format, name string) error {
	all := r.marks()
	i := slices.IndexFunc(all, func(m storage.Mark) bool { return m.Snapshot == name })
	switch {
	case i < 0:
		return nil
	case i > 0 || len(all) == 1:
		return model.Errorf(storage.ErrInUse, "volume %s is a replica that still needs snapshot %s", volid, name)
	}
	return d.goOn(ctx, r.image, f, all[1].ID)
}

// Promote implements storage.Replicator.
func (d *Driver) Promote(ctx context.Context, volid string) error {
	return d.withReplica(ctx, volid, func(r replica, f storage.Format) error {
		if !r.isReplica() {
			return nil
		}
		if err := d.goOn(ctx, r.image, f, r.newest()); err != nil {
			return err
		}
		now, err := look(r.image)
		if err == nil {
			now.dropStray()
			err = errors.Join(now.partial.remove(), now.setMark(wasCopy, now.at))
		}
		return d.translate("promote replica", err)
	})
}

// Demote implements storage.Replicator. A volume that a guest has written since does not know what it was.
func (d *Driver) Demote(ctx context.Context, volid, snapshot string) error {
	return d.withReplica(ctx, volid, func(r replica, f storage.Format) error {
		all := r.marks()
		i := slices.IndexFunc(all, func(m storage.Mark) bool { return m.Snapshot == snapshot })
		if i < 0 || !r.isReplica() {
			return noSnapshot(volid, snapshot)
		}
		for _, s := range slices.Backward(r.steps) {
			if s.to.ID == all[i].ID || s.to == r.at {
				break
			}
			if err := os.Remove(s.file); err != nil {
				return d.translate("roll back to "+snapshot, err)
			}
		}
		return d.goOn(ctx, r.image, f, all[i].ID)
	})
}

func (d *Driver) withReplica(ctx context.Context, volid string, do func(replica, storage.Format) error) error {
	path, v, err := d.layout.Disk(volid)
	if err != nil {
		return err
	}
	return d.change(ctx, "withReplica", func() error {
		r, err := look(path)
		if err == nil && !r.there && len(r.steps) == 0 {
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
	path, v, err := d.layout.Disk(volid)
	if err != nil {
		return err
	}
	next, w, err := d.layout.Disk(to)
	if err != nil {
		return err
	}
	if v.VMID != w.VMID || v.Format != w.Format || storage.IsBase(volid) != storage.IsBase(to) {
		return model.Invalidf("to", "%s is not a valid name for volume %s", to, volid)
	}
	return d.change(ctx, "Rename", func() error {
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if exists(next) {
			return model.Errorf(storage.ErrExists, "volume %s already exists", to)
		}
		snaps, err := siblings(path)
		for _, name := range snaps {
			err = errors.Join(err, os.Rename(SnapshotPath(path, name), SnapshotPath(next, name)))
		}
		if err == nil {
			err = os.Rename(path, next)
		}
		return d.volumeError(volid, errors.Join(err, removeMarks(path), syncFile(filepath.Dir(path))))
	})
}

// removeMarks removes all that is said of an image that is gone.
func removeMarks(path string) error {
	r, err := look(path)
	if err != nil {
		return err
	}
	for _, s := range r.steps {
		r.stray = append(r.stray, s.file)
	}
	if r.mark != "" {
		r.stray = append(r.stray, r.mark)
	}
	for _, f := range r.stray {
		err = errors.Join(err, os.Remove(f))
	}
	return errors.Join(err, r.partial.remove())
}

// Scratch makes an empty file as large as a volume, beside it, for what a guest overwrites while its disk is read. release takes its name away, as soon as QEMU has it
// open: so nothing of it is left, whoever dies. It removes the file that was made and no other that has got the name since.
func (d *Driver) Scratch(ctx context.Context, volid string, size int64) (path string, release func(), err error) {
	image, _, err := d.layout.Disk(volid)
	if err != nil {
		return "", nil, err
	}
	made, err := within(ctx, d, "Scratch", func() (scratch, error) {
		s, err := makeScratch(filepath.Dir(image), size)
		return s, d.translate("create scratch file for "+volid, err)
	})
	return made.path, made.remove, err
}

// ReadRaw returns all that is in a raw volume, which may be in use: of what is written meanwhile some may be in it. One of more than most bytes is refused.
func (d *Driver) ReadRaw(ctx context.Context, volid string, most int64) ([]byte, error) {
	path, v, err := d.layout.Disk(volid)
	if err != nil {
		return nil, err
	}
	if v.Format != storage.Raw {
		return nil, model.Invalidf("volid", "%s is %s, not raw", volid, v.Format)
	}
	return within(ctx, d, "ReadRaw", func() ([]byte, error) {
		f, err := os.Open(path)
		if err != nil {
			return nil, d.volumeError(volid, err)
		}
		defer f.Close()
		all, err := io.ReadAll(io.LimitReader(f, most+1))
		if err == nil && int64(len(all)) > most {
			return nil, model.Invalidf("volid", "%s is larger than %d bytes", volid, most)
		}
		return all, d.volumeError(volid, err)
	})
}

// scratch is a file that was made here.
type scratch struct {
	path string
	info fs.FileInfo
}

func makeScratch(dir string, size int64) (s scratch, err error) {
	if s.path, err = makePart(dir); err != nil {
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
		_ = os.Remove(s.path) // at worst it goes with other old parts
	}
}
