package dir

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// receivedSnapshot is a snapshot of an image that has no name yet.
type receivedSnapshot struct {
	name, part string
	modTime    time.Time
}

// Receive implements storage.Sender. The snapshots of a raw image share their common blocks. It returns
// model.ErrInvalid if the storage cannot hold them.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	a, err := d.layout.Normalize(a)
	if err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, streamOp, func() (storage.Volume, error) {
		var snaps []receivedSnapshot
		v, err := d.createVolume(ctx, a, func(part string) (err error) {
			snaps, err = d.receiveLayers(ctx, part, a.Format, bufio.NewReader(from))
			return err
		})
		if err == nil && len(snaps) > 0 {
			err = d.publishSnapshots(v.ID, snaps)
		}
		if err == nil {
			return v, nil
		}
		for _, s := range snaps {
			_ = os.Remove(s.part)               // it may have been published
			_ = os.Remove(filepath.Dir(s.part)) // succeeds if it is empty
		}
		return storage.Volume{}, err
	})
}

// receiveLayers fills the file part, and returns the snapshots that it has created, also with an error.
func (d *Driver) receiveLayers(
	ctx context.Context, part string, format storage.Format, from *bufio.Reader,
) (snaps []receivedSnapshot, err error) {
	explain := func(err error) error { return d.storageError("create volume", err) }
	f, err := os.OpenFile(part, os.O_WRONLY, 0)
	if err != nil {
		return nil, explain(err)
	}
	defer func() { err = errors.Join(err, explain(f.Close())) }()
	for {
		if next, err := from.Peek(8); err != nil || int64(binary.BigEndian.Uint64(next)) != snapshotMark {
			return snaps, ReceivePieces(ctx, from, holeFile{f}, explain)
		}
		var h snapshotHeader
		if err := binary.Read(from, binary.BigEndian, &h); err != nil {
			return snaps, incompleteStream(err)
		}
		s := receivedSnapshot{
			name: string(bytes.TrimRight(h.Name[:], "\x00")), part: fmt.Sprint(part, "-", len(snaps)),
			modTime: time.Unix(0, h.ModTime),
		}
		if format != storage.Raw || storage.CheckSnapshot(s.name) != nil ||
			slices.ContainsFunc(snaps, func(o receivedSnapshot) bool { return o.name == s.name }) {
			return snaps, invalidStream()
		}
		size, err := receiveLayer(ctx, from, holeFile{f}, explain)
		if err == nil {
			err = d.checkRawSnapshots(size)
		}
		if err == nil {
			err = explain(storage.SyncFile(ctx, part)) // the reflink would wait for this without showing progress
		}
		if err == nil {
			snaps, err = append(snaps, s), explain(cloneFile(part, s.part))
		}
		if err != nil {
			return snaps, err
		}
	}
}

// publishSnapshots gives a new volume its snapshots, or removes the volume. The volume is published first, because a
// later volume with its name would inherit snapshots that a crash has left.
func (d *Driver) publishSnapshots(volid string, snaps []receivedSnapshot) error {
	path, _, err := d.layout.Parse(volid)
	if err != nil {
		return err
	}
	for _, s := range snaps {
		// The time is set last, because an old part file counts as abandoned.
		to := SnapshotPath(path, s.name)
		err = errors.Join(err, os.Rename(s.part, to), os.Chtimes(to, time.Time{}, s.modTime))
	}
	if err = errors.Join(err, syncFile(filepath.Dir(path))); err != nil {
		return d.storageError("create snapshots", errors.Join(err, removeSnapshots(path), os.Remove(path)))
	}
	return nil
}

// CheckRawSnapshots returns model.ErrInvalid unless the storage can hold snapshots of a raw image of size bytes.
func (d *Driver) CheckRawSnapshots(ctx context.Context, size int64) error {
	return d.callNoResult(ctx, "CheckRawSnapshots", func() error { return d.checkRawSnapshots(size) })
}

func (d *Driver) checkRawSnapshots(size int64) error {
	if size <= MaxCopied {
		return nil
	}
	if supported, err := testReflinks(d.imageFileSystem()); err != nil || supported {
		return d.storageError("test reflinks", err)
	}
	return model.Errorf(model.ErrInvalid, "storage %s cannot hold snapshots of raw images, because its file system "+
		"has no reflinks", d.cfg.Name)
}

// imageFileSystem returns an existing directory on the file system that gets new images.
func (d *Driver) imageFileSystem() string {
	if exists(d.layout.images()) {
		return d.layout.images()
	}
	return d.cfg.Path
}

// PieceWriter is the destination of [ReceivePieces].
type PieceWriter interface {
	io.WriterAt
	Truncate(size int64) error
}

// holeFile is the PieceWriter that accepts more than one layer.
type holeFile struct{ *os.File }

// clear zeroes a range. If the file system has no holes, the file is a small one, because it has no reflinks either.
func (f holeFile) clear(at, n int64) error {
	err := unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, at, n)
	if errors.Is(err, errors.ErrUnsupported) && n <= MaxCopied {
		_, err = f.WriteAt(make([]byte, n), at)
	}
	return err
}

// ReceivePieces reconstructs a file from the output of Send for an image without external snapshots. It passes the
// file's errors through explain.
func ReceivePieces(ctx context.Context, from io.Reader, to PieceWriter, explain func(error) error) error {
	if _, err := receiveLayer(ctx, from, to, explain); err != nil {
		return err
	}
	// the start of another driver's stream can look like the terminator
	if more, _ := io.CopyN(io.Discard, from, 1); more > 0 {
		return model.Invalidf("volume", "the received data is not a volume stream from a directory storage")
	}
	return nil
}

// receiveLayer applies one layer, and returns the file's new size.
func receiveLayer(ctx context.Context, from io.Reader, to PieceWriter, explain func(error) error) (int64, error) {
	buffer := make([]byte, pieceSize)
	file, hasHoles := to.(holeFile)
	for ctx.Err() == nil {
		var piece [2]int64
		err := binary.Read(from, binary.BigEndian, &piece)
		switch at, n := piece[0], piece[1]; {
		case err != nil:
			return 0, incompleteStream(err)
		case at < 0 || at > storage.MaxSize || n > pieceSize || n < -storage.MaxSize || n < 0 && !hasHoles:
			return 0, invalidStream()
		case n == 0:
			return at, explain(to.Truncate(at))
		case n < 0:
			err = file.clear(at, -n)
		default:
			if _, err := io.ReadFull(from, buffer[:n]); err != nil {
				return 0, incompleteStream(err)
			}
			_, err = to.WriteAt(buffer[:n], at)
		}
		if err != nil {
			return 0, explain(err)
		}
	}
	return 0, ctx.Err()
}

func incompleteStream(err error) error { return fmt.Errorf("incomplete volume stream: %w", err) }

func invalidStream() error {
	return model.Invalidf("volume", "the received data is not a volume stream")
}
