package dir

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

// This file receives replication transfers that arrive in segments. A transfer writes either a new image or a log,
// which is a saved stream of changes to the replica (see replica.go). The name of the unfinished file is its
// checkpoint, and is changed only after the content is durable.

var _ storage.Stager = (*Driver)(nil)

// partialName matches partial.<base>.<sync point ID>.<offset>.<length>.<image>.
var partialName = regexp.MustCompile(
	`^partial\.([A-Za-z0-9]+)\.([A-Za-z0-9]+)\.([0-9]{1,18})\.([0-9]{1,18})\.((?:vm|base)-.+)$`)

// reservedFreeSpace is how many bytes must stay free for the guests on the storage while a log larger than that is
// written.
const reservedFreeSpace = 256 << 20

// partial is a transfer to the next sync point (replication snapshot) that is still being received; see
// storage.Partial.
type partial struct {
	file        string // "" if there is none
	base        string // noSyncPoint for a new image
	syncPointID string
	offset      int64
	length      int64 // how much of a log is valid
}

func parsePartial(dir, name string) (p partial, image string, ok bool) {
	m := partialName.FindStringSubmatch(name)
	if m == nil {
		return p, "", false
	}
	p = partial{file: filepath.Join(dir, name), base: m[1], syncPointID: m[2]}
	p.offset, _ = strconv.ParseInt(m[3], 10, 64) // the pattern allows only numbers
	p.length, _ = strconv.ParseInt(m[4], 10, 64)
	return p, m[5], true
}

func (p partial) isLog() bool { return p.base != noSyncPoint }

// save records the checkpoint.
func (p *partial) save(image string) error {
	dir, base := filepath.Split(image)
	name := fmt.Sprintf("%spartial.%s.%s.%d.%d.%s", dir, p.base, p.syncPointID, p.offset, p.length, base)
	if err := os.Rename(p.file, name); err != nil {
		return err
	}
	p.file = name
	return syncFile(dir)
}

func (p partial) remove() error {
	if err := os.Remove(p.file); p.file != "" && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// describePartial returns zero for a transfer that cannot be continued.
func (d *Driver) describePartial(p partial, f storage.Format) storage.Partial {
	out := storage.Partial{Mark: p.syncPointID, Offset: p.offset}
	if p.file == "" {
		return storage.Partial{}
	}
	if p.isLog() {
		out.Base, out.Size = p.base, logSize(p)
	} else if v := (storage.Volume{Format: f, Content: storage.Images}); d.statVolume(p.file, &v) == nil {
		out.Size = v.Size
	}
	if out.Size == 0 {
		return storage.Partial{}
	}
	return out
}

// logSize is the size of the image that a partial log is for, or 0 if the log is damaged.
func logSize(p partial) int64 {
	file, err := os.Open(p.file)
	if err != nil {
		return 0
	}
	defer file.Close()
	if info, err := file.Stat(); err != nil || info.Size() < p.length {
		return 0
	}
	c, err := storage.ReadChanges(file)
	if err != nil {
		return 0
	}
	return c.Size
}

// Staging implements storage.Stager.
func (d *Driver) Staging(ctx context.Context, volid string) (storage.Staging, error) {
	path, v, err := d.layout.ParseDisk(volid)
	if err != nil {
		return storage.Staging{}, err
	}
	return d.call(ctx, "Staging", func() (storage.Staging, error) {
		r, err := readReplica(path)
		if err == nil && r.exists {
			err = d.statVolume(path, &v)
		}
		return storage.Staging{
			ReplicaSize: v.Size, Partial: d.describePartial(r.partial, v.Format),
		}, d.volumeError(volid, err)
	})
}

// DropPartials implements storage.Stager.
func (d *Driver) DropPartials(ctx context.Context, id model.VMID, keep func(volid string) bool) error {
	return d.callNoResult(ctx, "DropPartials", func() error {
		dir := filepath.Join(d.layout.images(), id.String())
		files, err := readDirIfExists(dir)
		for _, f := range files {
			if p, image, ok := parsePartial(dir, f.Name()); ok && !keep(d.cfg.Name+":"+id.String()+"/"+image) {
				err = errors.Join(err, p.remove())
				_ = os.Remove(dir) // succeeds if it is empty
			}
		}
		return d.storageError("delete partial replica", err)
	})
}

// applier receives one part of a stream. parts calls an applier for each part.
type (
	applier = func(offset, length int64, content []byte) error
	parts   = func(applier) error
)

// receiveSegment adds a segment to the partial transfer. After the last segment, it turns the transfer into a step, the
// file that advances the replica to the next sync point.
func (d *Driver) receiveSegment(
	ctx context.Context, r replica, f storage.Format, c storage.Changes, from io.Reader,
) error {
	dir, base := filepath.Split(r.image)
	kind := newImage
	if c.From.ID != "" {
		kind = logFile
	}
	name := stepName(kind, r.newest(), c.To, base)
	if !stepFileName.MatchString(name) {
		return model.Invalidf("changes", "%q is not a valid snapshot for a replica", c.To)
	}
	p, err := d.openPartial(ctx, r, f, c)
	if err != nil {
		return err
	}
	s := segment{ctx: ctx, changes: c, from: from, reached: c.Segment.Begin}
	if p.isLog() {
		err = d.appendLog(&p, &s)
	} else {
		err = d.fillPartial(context.WithoutCancel(ctx), p, f, &s) // what has arrived must still be flushed
	}
	if err != nil {
		return err
	}
	if !s.last() {
		// otherwise the data between reached and the offset is still from the older sync point
		if p.syncPointID == c.To.ID || s.reached >= p.offset {
			p.syncPointID, p.offset = c.To.ID, s.reached
		}
		return errors.Join(s.streamErr, d.storageError("receive replica", p.save(r.image)))
	}
	if p.isLog() {
		if err := d.checkSpaceForLog(ctx, p.file, r.image, f); errors.Is(err, storage.ErrNoSpace) {
			return errors.Join(err, p.remove())
		} else if err != nil {
			return err
		}
	}
	return d.storageError("receive replica", errors.Join(os.Rename(p.file, dir+name), syncFile(dir)))
}

// segment reads one storage.Segment from a stream.
type segment struct {
	ctx     context.Context //nolint:containedctx // belongs to a single request
	changes storage.Changes
	from    io.Reader

	reached   int64 // everything below has been applied
	streamErr error // the error from reading the stream
}

// parts calls apply for each part, and returns only the errors of apply. Errors of the stream go to streamErr.
func (s *segment) parts(apply applier) (err error) {
	s.streamErr = s.changes.Parts(s.from, func(offset, length int64, content []byte) error {
		if offset < s.reached || offset+length > s.changes.Segment.End {
			return model.Invalidf("changes", "the parts of the replication stream are out of order")
		}
		if err = apply(offset, length, content); err != nil {
			return err
		}
		s.reached = offset + length
		return s.ctx.Err()
	})
	if s.streamErr == nil {
		s.reached = s.changes.Segment.End
	}
	return err
}

func (s *segment) last() bool { return s.streamErr == nil && s.reached == s.changes.Size }

// openPartial returns the transfer that a segment continues or starts.
func (d *Driver) openPartial(ctx context.Context, r replica, f storage.Format, c storage.Changes) (partial, error) {
	p, s := r.partial, c.Segment
	have := d.describePartial(p, f)
	compatible := have.Size > 0 && have.Base == c.From.ID &&
		(have.Size == c.Size || have.Base == "" && have.Size < c.Size)
	resumed := compatible && have.Mark == s.Resumes.Mark && have.Offset == s.Resumes.Offset && s.Begin <= have.Offset
	switch {
	case compatible && have.Mark == c.To.ID && have.Offset == s.Begin:
		return p, nil
	case resumed && (p.isLog() || s.Begin > 0):
		return p, nil
	case resumed:
		return p, d.reuseImage(ctx, p, f, have.Size, c)
	case s.Begin > 0 || s.Resumes != storage.Partial{} || s.Compared && c.From.ID == "" && !compatible:
		return p, model.Errorf(model.ErrConflict, "the partial replica of %s changed during the sync; retry the sync",
			filepath.Base(r.image))
	case s.Compared && c.From.ID == "":
		p.syncPointID, p.offset = c.To.ID, 0
		if err := p.save(r.image); err != nil {
			return p, d.storageError("receive replica", err)
		}
		return p, d.reuseImage(ctx, p, f, have.Size, c)
	}
	if err := p.remove(); err != nil {
		return p, d.storageError("receive replica", err)
	}
	return d.newPartial(ctx, r.image, f, c)
}

// reuseImage checks the space for the rest of a new image, and grows it with its source.
func (d *Driver) reuseImage(ctx context.Context, p partial, f storage.Format, size int64, c storage.Changes) error {
	var v storage.Volume
	if err := d.statVolume(p.file, &v); err != nil {
		return d.storageError("receive replica", err)
	}
	if err := d.checkSpace(c.Segment.Data - v.Used); err != nil || size == c.Size {
		return err
	}
	return d.qemuImg(ctx, "resize", "-q", "-f", string(f), p.file, strconv.FormatInt(c.Size, 10))
}

func (d *Driver) newPartial(ctx context.Context, image string, f storage.Format, c storage.Changes) (partial, error) {
	p := partial{base: c.From.ID, syncPointID: c.To.ID}
	if c.From.ID == "" {
		p.base = noSyncPoint
		if err := d.checkSpace(d.requiredSpace(c.Size, c.Segment.Data)); err != nil {
			return p, err
		}
	}
	part, err := createPartFile(filepath.Dir(image))
	if err != nil {
		return p, d.storageError("receive replica", err)
	}
	defer func() { _ = os.Remove(part) }()
	if p.file = part; !p.isLog() {
		// Mirrored avoids writing a whole preallocated image while the source waits.
		a := storage.Allocation{Format: f, Size: c.Size, Mirrored: d.preallocation(f) == "full"}
		if err := d.createImage(ctx, part, a); err != nil {
			return p, err
		}
	}
	return p, d.storageError("receive replica", p.save(image))
}

// fillPartial writes a segment into a new image. It deletes an image that cannot be trusted any more.
func (d *Driver) fillPartial(ctx context.Context, p partial, f storage.Format, s *segment) error {
	image, err := nbd.OpenImage(ctx, p.file, string(f))
	if err != nil {
		// The qemu-nbd of an agent (Sauh's per-node service) that was killed may still be closing it.
		if locked, lockErr := d.lock(filepath.Base(p.file), p.file); lockErr == nil {
			err = errors.Join(err, p.remove(), locked.Close())
		}
		return d.storageError("open partial replica", err)
	}
	err = apply(image, s.parts)
	if refused := new(nbd.Error); errors.As(err, &refused) { // the page cache may have data that never reached the disk
		err = errors.Join(err, p.remove())
	}
	return d.writeError(err)
}

// appendLog adds a segment to a log, in which later parts replace earlier ones. It deletes the log if that fails.
func (d *Driver) appendLog(p *partial, s *segment) error {
	file, err := os.OpenFile(p.file, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return d.storageError("receive replica", err)
	}
	defer file.Close()
	out := bufio.NewWriterSize(file, 256<<10)
	w := storage.AppendChanges(out)
	if err = file.Truncate(p.length); err == nil && p.length == 0 {
		w, err = storage.WriteChanges(out, storage.Changes{
			From: s.changes.From, To: s.changes.To, Size: s.changes.Size,
		})
	}
	var spaceErr error
	if written := p.length; err == nil {
		err = s.parts(func(offset, length int64, content []byte) error {
			if written += int64(len(content)); written > reservedFreeSpace {
				if spaceErr = d.checkSpace(reservedFreeSpace); spaceErr != nil {
					return spaceErr
				}
			}
			return w.Add(offset, length, content)
		})
	}
	if errors.Is(spaceErr, storage.ErrNoSpace) {
		return errors.Join(spaceErr, p.remove())
	}
	if err == nil && s.last() {
		err = w.End()
	}
	if err = errors.Join(err, out.Flush(), file.Sync()); err == nil {
		p.length, err = file.Seek(0, io.SeekEnd)
	}
	if err != nil {
		return d.storageError("receive replica", errors.Join(err, p.remove()))
	}
	return nil
}

// checkSpaceForLog checks that the storage has the space by which the image grows when the log is applied. A replica is
// unusable while a log is half applied.
func (d *Driver) checkSpaceForLog(ctx context.Context, log, image string, f storage.Format) error {
	file, err := os.Open(log)
	if err != nil {
		return d.storageError("receive replica", err)
	}
	defer file.Close()
	if info, err := file.Stat(); err == nil && d.checkSpace(info.Size()) == nil {
		return nil
	}
	replica, err := nbd.ReadUnlocked(ctx, image, string(f))
	if err != nil {
		return d.storageError("open "+filepath.Base(image), err)
	}
	defer replica.Close() //nolint:errcheck // it was only read
	in := bufio.NewReaderSize(file, 256<<10)
	c, err := storage.ReadChanges(in)
	if err != nil {
		return err
	}
	var growth int64
	err = c.Parts(in, func(offset, length int64, content []byte) error {
		if content == nil {
			return nil
		}
		growth += length
		return eachData(replica.Conn, offset, min(offset+length, replica.Size()), func(_, length int64) error {
			growth -= length
			return nil
		})
	})
	if err != nil {
		return d.storageError("read "+filepath.Base(image), err)
	}
	return d.checkSpace(growth)
}
