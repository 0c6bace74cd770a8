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

// What goes over the wire is a line that says what comes, and then what `zfs send` writes, in pieces with their length before them (4 bytes): ZFS
// does not say to others where its stream ends. A piece of length 0 is the end, and says that the sender succeeded.

// parcel is that line.
type parcel struct {
	Zvol bool `json:"zvol"` // else a file in a dataset
	// From and To tell the snapshots between which the content is, by their ids in a Lineage. From is "" for all of it.
	From string `json:"from,omitempty"`
	To   string `json:"to,omitempty"`
	// Size is that of a volume of which all comes, 0 if nobody says it.
	Size int64 `json:"size,omitempty"`
	// Stored is the space that such a volume takes at least, 0 if that is unknown.
	Stored int64 `json:"stored,omitempty"`
	// Rest: only what is missing of it comes.
	Rest bool `json:"rest,omitempty"`
}

const maxPiece = 1 << 20

// pieces writes each Write as pieces.
type pieces struct {
	to  io.Writer
	err error // the first that a Write had
}

func (w *pieces) Write(p []byte) (int, error) {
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

func (w *pieces) piece(p []byte) error {
	if err := binary.Write(w.to, binary.BigEndian, uint32(len(p))); err != nil || len(p) == 0 {
		return err
	}
	_, err := w.to.Write(p)
	return err
}

// joined reads what pieces has written.
type joined struct {
	from io.Reader
	rest uint32
	err  error // io.EOF after the last piece
}

func (r *joined) Read(p []byte) (int, error) {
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

// send writes a parcel; args are those of `zfs send`. An error of to is returned as it is.
func (d *Driver) send(ctx context.Context, to io.Writer, p parcel, args ...string) error {
	head, err := json.Marshal(p)
	if err != nil {
		return err
	}
	w := &pieces{to: to}
	if err := w.piece(head); err != nil {
		return err
	}
	args = append([]string{"send"}, args...)
	if p.Zvol {
		err = d.command(ctx, nil, w, args...)
	} else {
		// zfs-fuse never lets go of a snapshot, until it is restarted, if it could not send all since that.
		patient := &patientWriter{ctx: ctx, to: w}
		err = cmp.Or(d.command(context.WithoutCancel(ctx), nil, patient, args...), patient.err)
	}
	switch {
	case w.err != nil: // whoever reads knows better than ZFS what was wrong
		return w.err
	case err != nil:
		return d.translate(err)
	}
	return w.piece(nil)
}

// sendAbout is send for a stream of an estimated length, which is 0 if it is unknown.
func (d *Driver) sendAbout(ctx context.Context, to io.Writer, estimate int64, p parcel, args ...string) error {
	if estimate > 0 {
		storage.Expect(to, estimate)
	}
	if err := d.send(ctx, to, p, args...); err != nil {
		return err
	}
	storage.Expect(to, 0)
	return nil
}

// patientWriter takes everything, also when nobody wants it any more.
type patientWriter struct {
	ctx context.Context
	to  io.Writer
	err error // why the rest is thrown away
}

func (w *patientWriter) Write(p []byte) (int, error) {
	if w.err == nil {
		w.err = w.ctx.Err()
	}
	if w.err == nil {
		_, w.err = w.to.Write(p)
	}
	return len(p), nil
}

// readParcel reads the line, and returns what the rest can be read from.
func readParcel(from io.Reader) (p parcel, content *joined, err error) {
	var n uint32
	if err := binary.Read(from, binary.BigEndian, &n); err != nil {
		return p, nil, errors.Join(errBroken(), err)
	}
	head := make([]byte, min(n, 4096))
	if _, err := io.ReadFull(from, head); err != nil {
		return p, nil, errors.Join(errBroken(), err)
	}
	if err := json.Unmarshal(head, &p); err != nil {
		return p, nil, model.Invalidf("volume", "the received data is not a ZFS volume stream")
	}
	return p, &joined{from: from}, nil
}

func errBroken() error {
	return model.Errorf(storage.ErrUnavailable, "incomplete volume stream: check the source node and retry")
}

// receive lets ZFS read a parcel's content; args are those of `zfs receive`.
func (d *Driver) receive(ctx context.Context, p parcel, content *joined, args ...string) error {
	l, err := d.system(ctx)
	if err != nil {
		return err
	}
	if _, zvol := l.(zvols); zvol != p.Zvol {
		return model.Invalidf("volume", "one node uses OpenZFS and the other zfs-fuse, whose disk layouts are incompatible: use `sauh vm "+
			"disk move` to move the volume to a storage that both nodes can access")
	}
	if p.Zvol && !slices.Contains(args, "-F") { // with -F, the zvol exists already
		args = append([]string{"-o", hidePartitions}, args...)
	}
	err = d.command(ctx, content, nil, append([]string{"receive"}, args...)...)
	if _, rest := io.Copy(io.Discard, content); rest != nil { // then it is the reason of the other error
		return errBroken()
	}
	return d.translate(err)
}

// receivePart is receive for what is gone on with if the stream breaks off. What ZFS refuses although all has come it would refuse again, or it keeps space that
// others lack: nothing of that stays.
func (d *Driver) receivePart(ctx context.Context, p parcel, content *joined, args ...string) error {
	if !p.Zvol {
		return d.receive(ctx, p, content, args...)
	}
	err := d.receive(ctx, p, content, append([]string{"-s"}, args...)...)
	if err == nil || !errors.Is(content.err, io.EOF) || ctx.Err() != nil {
		return err
	}
	all, gone := d.get(ctx, args[len(args)-1])
	if gone != nil {
		return errors.Join(err, unlessGone(gone))
	}
	return errors.Join(err, d.abort(ctx, all[0]))
}

// Send implements storage.Sender.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	name, err := d.split(volid)
	if err != nil {
		return err
	}
	if storage.IsBase(name) {
		return model.Invalidf("volid", "%s is a template volume and cannot be moved: its linked clones depend on it", volid)
	}
	return d.change(ctx, func() error {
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
			return model.Invalidf("volid", "%s is a linked clone: convert it to a full copy with `sauh vm disk move` first", volid)
		}
		if err := errors.Join(d.dropSnapshot(ctx, name, sendSnap), d.flush(ctx, name)); err != nil {
			return err
		}
		if err := d.snap(ctx, name, sendSnap); err != nil {
			return err
		}
		options := []string{"-R"}
		if x.encrypted { // ZFS sends one with its properties in no other way
			options = append(options, "-w")
		}
		estimate := d.Estimate(ctx, volid, "", sendSnap) + d.bytesOf(ctx, d.full(name), "usedbysnapshots")
		err = d.sendAbout(ctx, to, estimate, parcel{Zvol: x.zvol}, append(options, d.full(name)+"@"+sendSnap)...)
		return errors.Join(err, d.dropSnapshot(ctx, name, sendSnap))
	})
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	if err := d.wanted(a); err != nil {
		return storage.Volume{}, err
	}
	return within(ctx, d, func() (storage.Volume, error) {
		return d.make(ctx, a, 0, func(part string) error {
			p, content, err := readParcel(from)
			if err != nil {
				return err
			}
			if err := d.receive(ctx, p, content, d.full(part)); err != nil {
				return err
			}
			if err := d.dropSnapshot(ctx, part, sendSnap); err != nil {
				return err
			}
			x, err := d.find(ctx, part)
			if err != nil {
				return err
			}
			return d.layoutOf(x).settle(ctx, part)
		})
	})
}
