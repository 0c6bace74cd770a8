package dir

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/storage"
)

// Send writes the image file without its holes. Each piece is preceded by its offset and length, 8 bytes each. A
// negative length has no data, and turns that many bytes into a hole. A layer is a sequence of pieces that ends with
// the file's size and a length of 0.
//
// The stream of an image without external snapshots is one layer. Otherwise each snapshot comes first, oldest first, as
// a snapshotHeader and a layer. Each layer changes the result of the previous one. Release 0.2.0 refuses such a stream.

// snapshotHeader precedes the layer of a snapshot.
type snapshotHeader struct {
	Mark    int64 // snapshotMark, in the place of a piece's offset
	ModTime int64 // in Unix nanoseconds; it orders the snapshots
	Name    [64]byte
}

const snapshotMark = -1

// pieceSize bounds a piece, so that cancellation is noticed quickly.
const pieceSize = 1 << 20

// The arguments of lseek(2) that find data and holes.
const (
	seekData = 3
	seekHole = 4
)

// Send implements storage.Sender.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	path, v, err := d.layout.PrepareSend(volid)
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, streamOp, func() error {
		f, err := d.lock(volid, path)
		if err != nil {
			return err
		}
		defer f.Close()
		if h, _ := storage.ReadHeader(f); v.Format == storage.QCOW2 && h.Backing != "" {
			return model.Invalidf("volid",
				"%s is a linked clone: convert it to a full copy with `sauh vm disk move` first", volid)
		}
		snaps, err := d.snapshotsOf(ctx, volid, path, v.Format)
		if err != nil {
			return err
		}
		var layers []layer
		if v.Format == storage.Raw {
			for _, name := range snaps {
				file, err := os.OpenFile(SnapshotPath(path, name), os.O_RDONLY|syscall.O_NOFOLLOW, 0)
				if err != nil {
					return d.volumeError(volid, err)
				}
				defer file.Close()
				layers = append(layers, layer{file: file, snapshot: name})
			}
		}
		return sendLayers(ctx, append(layers, layer{file: f}), to)
	})
}

// layer is a snapshot or the image itself, as a difference from the previous snapshot.
type layer struct {
	file     *os.File
	snapshot string // "" for the image
	info     os.FileInfo
	// The receiver first turns cleared into holes, and then writes data.
	cleared, data []reflink.Range
}

func sendLayers(ctx context.Context, layers []layer, to io.Writer) error {
	var total int64
	var previous *os.File
	for i := range layers {
		l := &layers[i]
		if err := l.compare(ctx, previous); err != nil {
			return err
		}
		for _, r := range l.data {
			total += r.Length
		}
		previous = l.file
	}
	storage.ExpectBytes(to, total)
	for _, l := range layers {
		if err := l.send(ctx, to); err != nil {
			return err
		}
	}
	return nil
}

// compare determines the layer's ranges. previous is nil for the first layer.
func (l *layer) compare(ctx context.Context, previous *os.File) (err error) {
	if l.info, err = l.file.Stat(); err != nil {
		return err
	}
	if l.data, err = dataRanges(ctx, l.file, l.info.Size()); err != nil || previous == nil || l.info.Size() == 0 {
		return err
	}
	l.cleared, err = reflink.Changes(previous, l.file, sizeUnit)
	if errors.Is(err, errors.ErrUnsupported) {
		l.cleared, err = []reflink.Range{{Length: l.info.Size()}}, nil
	}
	l.data = intersect(l.data, l.cleared)
	return err
}

// dataRanges returns the parts of a file that are not holes, in order.
func dataRanges(ctx context.Context, f *os.File, size int64) (all []reflink.Range, err error) {
	for end := int64(0); end < size && ctx.Err() == nil; {
		begin, err := f.Seek(end, seekData)
		if errors.Is(err, syscall.ENXIO) { // the rest is a hole
			break
		}
		if err != nil {
			return nil, err
		}
		if end, err = f.Seek(begin, seekHole); err != nil {
			return nil, err
		}
		all = append(all, reflink.Range{Offset: begin, Length: end - begin})
		storage.ResetStallTimeout(ctx)
	}
	return all, ctx.Err()
}

// intersect returns what two ordered lists of ranges have in common.
func intersect(a, b []reflink.Range) (both []reflink.Range) {
	for len(a) > 0 && len(b) > 0 {
		endA, endB := a[0].Offset+a[0].Length, b[0].Offset+b[0].Length
		if begin, end := max(a[0].Offset, b[0].Offset), min(endA, endB); begin < end {
			both = append(both, reflink.Range{Offset: begin, Length: end - begin})
		}
		if endA < endB {
			a = a[1:]
		} else {
			b = b[1:]
		}
	}
	return both
}

func (l layer) send(ctx context.Context, to io.Writer) error {
	if l.snapshot != "" {
		h := snapshotHeader{Mark: snapshotMark, ModTime: l.info.ModTime().UnixNano()}
		copy(h.Name[:], l.snapshot)
		if err := binary.Write(to, binary.BigEndian, h); err != nil {
			return err
		}
	}
	for _, r := range l.cleared {
		if err := cmp.Or(ctx.Err(), sendPiece(to, r.Offset, nil, -r.Length)); err != nil {
			return err
		}
	}
	for _, r := range l.data {
		for at, end := r.Offset, r.Offset+r.Length; at < end; at += pieceSize {
			n := min(end-at, pieceSize)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err := sendPiece(to, at, io.NewSectionReader(l.file, at, n), n); err != nil {
				return err
			}
		}
	}
	return sendPiece(to, l.info.Size(), nil, 0)
}

func sendPiece(to io.Writer, at int64, data io.Reader, n int64) error {
	if err := binary.Write(to, binary.BigEndian, [2]int64{at, n}); err != nil || n <= 0 {
		return err
	}
	_, err := io.CopyN(to, data, n)
	return err
}

// zeroBlock is the unit in which SendPieces omits zeroes, in bytes.
const zeroBlock = 64 << 10

// SendPieces writes the same stream as Send for a file whose holes are unknown. It reads the whole file and omits
// zeroes.
func SendPieces(ctx context.Context, from io.ReaderAt, size int64, to io.Writer) error {
	buffer, zeroes := make([]byte, pieceSize), make([]byte, zeroBlock)
	storage.ExpectBytes(to, size)
	for at := int64(0); at < size; at += pieceSize {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		part := buffer[:min(pieceSize, size-at)]
		if _, err := from.ReadAt(part, at); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		for i := 0; i < len(part); i += zeroBlock {
			block := part[i:min(len(part), i+zeroBlock)]
			if bytes.Equal(block, zeroes[:len(block)]) {
				storage.CountSkippedBytes(to, int64(len(block)))
				continue
			}
			if err := sendPiece(to, at+int64(i), bytes.NewReader(block), int64(len(block))); err != nil {
				return err
			}
		}
	}
	return sendPiece(to, size, nil, 0)
}
