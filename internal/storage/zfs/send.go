package zfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// A stream consists of a JSON header and the output of `zfs send`, in pieces that are each preceded by a 4-byte length,
// because the end of a ZFS stream cannot be detected from outside. A piece of length 0 ends the stream, and means that
// the sender succeeded.

// streamHeader is the first piece of a stream.
type streamHeader struct {
	Zvol bool `json:"zvol"` // false for a file system
	// Subvolume means that the file system has a container's files, and no image. Size is then always its limit.
	Subvolume bool `json:"subvolume,omitempty"`
	// From and To are the Lineage IDs of the base and target snapshots. From is "" for a full stream.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Size is the volume's size for a full stream, or 0 if it is unknown.
	Size int64 `json:"size,omitempty"`
	// MinSpace is the least space that the volume of a full stream takes, or 0 if that is unknown.
	MinSpace int64 `json:"stored,omitempty"`
	// Resumed means that the stream resumes an interrupted one.
	Resumed bool `json:"rest,omitempty"`
}

const maxPiece = 1 << 20

// pieceWriter frames each Write as pieces.
type pieceWriter struct {
	to  io.Writer
	err error // the first write error
}

func (w *pieceWriter) Write(p []byte) (int, error) {
	for at := 0; at < len(p); {
		n := min(len(p)-at, maxPiece)
		if err := w.piece(p[at : at+n]); err != nil {
			w.err = cmp.Or(w.err, err)
			return at, err
		}
		at += n
	}
	return len(p), nil
}

func (w *pieceWriter) piece(p []byte) error {
	if err := binary.Write(w.to, binary.BigEndian, uint32(len(p))); err != nil || len(p) == 0 {
		return err
	}
	_, err := w.to.Write(p)
	return err
}

// pieceReader reads the output of a pieceWriter.
type pieceReader struct {
	from io.Reader
	rest uint32
	err  error // io.EOF after the last piece
}

func (r *pieceReader) Read(p []byte) (int, error) {
	if r.err == nil && r.rest == 0 {
		r.err = binary.Read(r.from, binary.BigEndian, &r.rest)
		if r.err != nil {
			r.err = io.ErrUnexpectedEOF
		} else if r.rest == 0 {
			r.err = io.EOF
		}
	}
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.from.Read(p[:min(len(p), int(r.rest))])
	r.rest -= uint32(n)
	if errors.Is(err, io.EOF) { // the length of the next piece says whether this was the end
		err = nil
		if n == 0 {
			r.err, err = io.ErrUnexpectedEOF, io.ErrUnexpectedEOF
		}
	}
	return n, err
}

// send writes a stream; args are those of `zfs send`. Write errors are returned unchanged.
func (d *Driver) send(ctx context.Context, to io.Writer, p streamHeader, args ...string) error {
	head, err := json.Marshal(p)
	if err != nil {
		return err
	}
	w := &pieceWriter{to: to}
	if err := w.piece(head); err != nil {
		return err
	}
	err = d.runSend(ctx, w, args...)
	switch {
	case w.err != nil: // the reader's error is more precise than that of ZFS
		return w.err
	case err != nil:
		return d.storageError(err)
	}
	return w.piece(nil)
}

// runSend runs `zfs send args…`.
func (d *Driver) runSend(ctx context.Context, w io.Writer, args ...string) error {
	args = append([]string{"send"}, args...)
	if openZFS, err := d.isOpenZFS(ctx); err != nil {
		return err
	} else if openZFS {
		return d.command(ctx, nil, w, args...)
	}
	// If an incremental send is interrupted, zfs-fuse keeps the base snapshot busy until it restarts.
	draining := &drainingWriter{ctx: ctx, to: w}
	return cmp.Or(d.command(context.WithoutCancel(ctx), nil, draining, args...), draining.err)
}

// sendEstimated is send for a stream of an estimated length, which is 0 if it is unknown.
func (d *Driver) sendEstimated(
	ctx context.Context, to io.Writer, estimate int64, p streamHeader, args ...string,
) error {
	if estimate > 0 {
		storage.ExpectBytes(to, estimate)
	}
	if err := d.send(ctx, to, p, args...); err != nil {
		return err
	}
	storage.ExpectBytes(to, 0)
	return nil
}

// drainingWriter accepts all data, and discards it after a write error or once ctx has ended.
type drainingWriter struct {
	ctx context.Context
	to  io.Writer
	err error // why the rest is discarded
}

func (w *drainingWriter) Write(p []byte) (int, error) {
	if w.err == nil {
		w.err = w.ctx.Err()
	}
	if w.err == nil {
		_, w.err = w.to.Write(p)
	}
	return len(p), nil
}

// readStreamHeader reads the header, and returns a reader for the rest.
func readStreamHeader(from io.Reader) (p streamHeader, content *pieceReader, err error) {
	var n uint32
	if err := binary.Read(from, binary.BigEndian, &n); err != nil {
		return p, nil, errors.Join(errIncompleteStream(), err)
	}
	head := make([]byte, min(n, 4096))
	if _, err := io.ReadFull(from, head); err != nil {
		return p, nil, errors.Join(errIncompleteStream(), err)
	}
	if err := json.Unmarshal(head, &p); err != nil {
		return p, nil, model.Invalidf("volume", "the received data is not a ZFS volume stream")
	}
	return p, &pieceReader{from: from}, nil
}

func errIncompleteStream() error {
	return model.Errorf(storage.ErrUnavailable, "incomplete volume stream: check the source node and retry")
}

// receive passes a stream's content to ZFS; args are those of `zfs receive`.
func (d *Driver) receive(ctx context.Context, p streamHeader, content *pieceReader, args ...string) error {
	l, err := d.detectLayout(ctx)
	if err != nil {
		return err
	}
	if _, zvol := l.(zvols); zvol != p.Zvol && !p.Subvolume {
		return model.Invalidf("volume", "one node uses OpenZFS and the other zfs-fuse, whose disk layouts are "+
			"incompatible: use `sauh vm disk move` to move the volume to a storage that both nodes can access")
	}
	if p.Zvol && !slices.Contains(args, "-F") { // with -F, the zvol exists already
		args = append([]string{"-o", hidePartitions}, args...)
	}
	err = d.command(ctx, content, nil, append([]string{"receive"}, args...)...)
	if _, drainErr := io.Copy(io.Discard, content); drainErr != nil { // a broken stream is the cause of any other error
		return errIncompleteStream()
	}
	return d.storageError(err)
}

// receiveResumable is receive, but keeps the received part if the stream is interrupted. If ZFS rejects a complete
// stream, it discards the part, which would be rejected again or would waste space.
func (d *Driver) receiveResumable(ctx context.Context, p streamHeader, content *pieceReader, args ...string) error {
	if !p.Zvol {
		return d.receive(ctx, p, content, args...)
	}
	err := d.receive(ctx, p, content, append([]string{"-s"}, args...)...)
	if err == nil || !errors.Is(content.err, io.EOF) || ctx.Err() != nil {
		return err
	}
	all, getErr := d.get(ctx, args[len(args)-1])
	if getErr != nil {
		return errors.Join(err, ignoreNotFound(getErr))
	}
	return errors.Join(err, d.abortReceive(ctx, all[0]))
}

// Send implements storage.Sender.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(name) {
		return model.Invalidf("volid", "%s is a template volume and cannot be moved: its linked clones depend on it",
			volid)
	}
	return d.callNoResult(ctx, func() error {
		if err := cmp.Or(d.checkNoChildren(ctx, name), d.dropViews(ctx, name)); err != nil {
			return err
		}
		release, err := d.lock(ctx, name)
		if err != nil {
			return err
		}
		defer release()
		x, err := d.find(ctx, name)
		if err != nil {
			return err
		}
		if x.replica {
			return model.Invalidf("volid", "%s is a replica: send the source volume from its node instead", volid)
		}
		if x.origin != "" {
			return model.Invalidf("volid",
				"%s is a linked clone: convert it to a full copy with `sauh vm disk move` first", volid)
		}
		if err := errors.Join(d.dropSnapshot(ctx, name, sendSnap), d.flush(ctx, name)); err != nil {
			return err
		}
		if err := d.snap(ctx, name, sendSnap); err != nil {
			return err
		}
		options := []string{"-R"}
		if x.encrypted { // an encrypted volume can only be sent raw with its properties
			options = append(options, "-w")
		}
		estimate := d.Estimate(ctx, volid, "", sendSnap) + d.numericProperty(ctx, d.fullName(name), "usedbysnapshots")
		err = d.sendEstimated(ctx, to, estimate, streamHeader{Zvol: x.zvol, Subvolume: x.isSubvolume()},
			append(options, d.fullName(name)+"@"+sendSnap)...)
		return errors.Join(err, d.dropSnapshot(ctx, name, sendSnap))
	})
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, func() (storage.Volume, error) {
		return d.createVolume(ctx, a, 0, func(part string) error {
			p, content, err := readStreamHeader(from)
			if err != nil {
				return err
			}
			if err := d.receive(ctx, p, content, d.fullName(part)); err != nil {
				return err
			}
			if err := d.dropSnapshot(ctx, part, sendSnap); err != nil {
				return err
			}
			x, err := d.find(ctx, part)
			if err != nil {
				return err
			}
			return d.layoutOf(x).recordSize(ctx, part)
		})
	})
}
