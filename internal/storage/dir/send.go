package dir

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Send writes the image file without its holes. Each piece is preceded by its offset and length, 8 bytes each. The
// stream ends with the file's size and a length of 0.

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
		if err == nil && v.Format == storage.Raw && len(snaps) > 0 {
			err = model.Invalidf("volid", "%s has external snapshots: delete them first", volid)
		}
		if err != nil {
			return err
		}
		return sendFile(ctx, f, to)
	})
}

func sendFile(ctx context.Context, f *os.File, to io.Writer) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	var total int64
	err = eachPiece(ctx, f, info.Size(), func(_, n int64) error {
		total += n
		storage.ResetStallTimeout(ctx)
		return nil
	})
	if err != nil {
		return err
	}
	storage.ExpectBytes(to, total)
	err = eachPiece(ctx, f, info.Size(), func(at, n int64) error {
		return sendPiece(to, at, io.NewSectionReader(f, at, n), n)
	})
	if err != nil {
		return err
	}
	return sendPiece(to, info.Size(), nil, 0)
}

// eachPiece calls visit for the data of a file, in order.
func eachPiece(ctx context.Context, f *os.File, size int64, visit func(at, n int64) error) error {
	for at := int64(0); at < size; {
		begin, err := f.Seek(at, seekData)
		if errors.Is(err, syscall.ENXIO) { // the rest is a hole
			break
		}
		if err != nil {
			return err
		}
		end, err := f.Seek(begin, seekHole)
		if err != nil {
			return err
		}
		for at = begin; at < end; {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			n := min(end-at, pieceSize)
			if err := visit(at, n); err != nil {
				return err
			}
			at += n
		}
	}
	return nil
}

func sendPiece(to io.Writer, at int64, data io.Reader, n int64) error {
	if err := binary.Write(to, binary.BigEndian, [2]int64{at, n}); err != nil || n == 0 {
		return err
	}
	_, err := io.CopyN(to, data, n)
	return err
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, streamOp, func() (storage.Volume, error) {
		return d.createVolume(ctx, a, func(part string) error {
			f, err := os.OpenFile(part, os.O_WRONLY, 0)
			if err != nil {
				return d.storageError("create volume", err)
			}
			return errors.Join(d.receiveFile(ctx, f, from), f.Close())
		})
	})
}

func (d *Driver) receiveFile(ctx context.Context, f *os.File, from io.Reader) error {
	return ReceivePieces(ctx, from, f, func(err error) error { return d.storageError("create volume", err) })
}

// PieceWriter is the destination of [ReceivePieces].
type PieceWriter interface {
	io.WriterAt
	Truncate(size int64) error
}

// ReceivePieces reconstructs a file from the output of Send. It passes the file's errors through explain.
func ReceivePieces(ctx context.Context, from io.Reader, to PieceWriter, explain func(error) error) error {
	buffer := make([]byte, pieceSize)
	for {
		var piece [2]int64
		if err := binary.Read(from, binary.BigEndian, &piece); err != nil {
			return fmt.Errorf("incomplete volume stream: %w", err)
		}
		at, n := piece[0], piece[1]
		if at < 0 || n < 0 || n > pieceSize || at > storage.MaxSize {
			return model.Invalidf("volume", "the received data is not a volume stream")
		}
		if n == 0 {
			// the start of another driver's stream can look like the terminator
			if more, _ := io.CopyN(io.Discard, from, 1); more > 0 {
				return model.Invalidf("volume", "the received data is not a volume stream from a directory storage")
			}
			return explain(to.Truncate(at))
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if _, err := io.ReadFull(from, buffer[:n]); err != nil {
			return fmt.Errorf("incomplete volume stream: %w", err)
		}
		if _, err := to.WriteAt(buffer[:n], at); err != nil {
			return explain(err)
		}
	}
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
