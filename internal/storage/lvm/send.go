package lvm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"os"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// Send writes a sequence of images: the volume's snapshots, oldest first, and then the volume itself. Each starts with
// its size and the length of its name, 8 bytes each, and the name, which is "" for the volume. Then come the pieces
// that differ from the previous image, or from zeroes for the first. Each piece is preceded by its offset and length, 8
// bytes each. The image ends with its size and a length of 0.

const (
	// stride is the read size, and the size of the largest piece.
	stride = units.MiB
	// chunkSize is the unit in which images are compared. It is the default chunk size of thin pools.
	chunkSize = 64 * units.KiB
	// maxName is LVM's limit on the length of a name.
	maxName = 127
)

// Send implements storage.Sender. It reads the whole volume and all its snapshots. A clone is sent with the data that
// it shares with its base.
func (d *Driver) Send(ctx context.Context, volid string, to io.Writer) error {
	if storage.IsBase(volid) {
		return model.Invalidf("volid", "%s is a template volume and cannot be moved: its linked clones depend on it",
			volid)
	}
	_, err := d.withVolume(ctx, volid, func(g volumeGroup, v logicalVolume) (none struct{}, err error) {
		if _, err := d.activate(ctx, v); err != nil {
			return none, err
		}
		current, err := d.lock(v)
		if err != nil {
			return none, err
		}
		defer current.Close()
		total := v.Size
		for _, s := range g.snapshots(v.Name) {
			total += s.Size
		}
		storage.ExpectBytes(to, total)
		var before *os.File
		for _, s := range g.snapshots(v.Name) {
			path, err := d.activate(ctx, s)
			if err != nil {
				return none, err
			}
			f, err := os.Open(path)
			if err != nil {
				return none, d.storageError(err)
			}
			defer f.Close()
			if err := sendImage(ctx, to, snapshotOf(s.Name, v.Name), s.Size, f, before); err != nil {
				return none, d.storageError(err)
			}
			before = f
		}
		return none, d.storageError(sendImage(ctx, to, "", v.Size, current, before))
	})
	return err
}

// sendImage writes the ranges where f differs from before, which may be nil or shorter.
func sendImage(ctx context.Context, to io.Writer, name string, size int64, f, before *os.File) error {
	if err := binary.Write(to, binary.BigEndian, [2]int64{size, int64(len(name))}); err != nil {
		return err
	}
	if _, err := io.WriteString(to, name); err != nil {
		return err
	}
	cur, prev := make([]byte, stride), make([]byte, stride)
	for at := int64(0); at < size; at += stride {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		n := min(stride, size-at)
		if _, err := f.ReadAt(cur[:n], at); err != nil {
			return err
		}
		clear(prev)
		if before != nil {
			if _, err := before.ReadAt(prev[:n], at); err != nil && !errors.Is(err, io.EOF) {
				return err
			}
		}
		if err := sendChanges(to, at, cur[:n], prev[:n]); err != nil {
			return err
		}
	}
	return binary.Write(to, binary.BigEndian, [2]int64{size, 0})
}

// sendChanges writes a piece for each run of chunks that differ.
func sendChanges(to io.Writer, at int64, cur, prev []byte) error {
	same := func(i int) bool {
		end := min(i+int(chunkSize), len(cur))
		return bytes.Equal(cur[i:end], prev[i:end])
	}
	for i := 0; i < len(cur); {
		if same(i) {
			storage.CountSkippedBytes(to, min(chunkSize, int64(len(cur)-i)))
			i += int(chunkSize)
			continue
		}
		begin := i
		for i < len(cur) && !same(i) {
			i = min(i+int(chunkSize), len(cur))
		}
		if err := binary.Write(to, binary.BigEndian, [2]int64{at + int64(begin), int64(i - begin)}); err != nil {
			return err
		}
		if _, err := to.Write(cur[begin:i]); err != nil {
			return err
		}
	}
	return nil
}

// receiver is a volume that is being received under temporary names.
type receiver struct {
	d         *Driver
	tempName  string
	size      int64    // 0 until the volume is created
	snapshots []string // current logical volume names
	names     []string // user-visible snapshot names
}

// Receive implements storage.Sender.
func (d *Driver) Receive(ctx context.Context, a storage.Allocation, from io.Reader) (storage.Volume, error) {
	if err := d.checkAllocation(a); err != nil {
		return storage.Volume{}, err
	}
	return d.call(ctx, func() (storage.Volume, error) {
		part, err := storage.TempName()
		if err != nil {
			return storage.Volume{}, d.storageError(err)
		}
		r := &receiver{d: d, tempName: part}
		name := ""
		if err = r.receive(ctx, from); err == nil {
			name, err = d.chooseName(ctx, a, func(_ volumeGroup, name string) error { return r.publish(ctx, name) })
		}
		if err == nil && ctx.Err() != nil {
			err, r.tempName = d.storageError(ctx.Err()), name
		}
		if err != nil {
			for _, left := range append(r.snapshots, r.tempName) {
				err = errors.Join(err, d.removeIfExists(ctx, left))
			}
			return storage.Volume{}, err
		}
		return d.volume(logicalVolume{Name: name, Size: r.size, Pool: d.cfg.ThinPool}), nil
	})
}

// receive reads all images.
func (r *receiver) receive(ctx context.Context, from io.Reader) error {
	for {
		var head [2]int64
		if err := binary.Read(from, binary.BigEndian, &head); err != nil {
			return errIncompleteStream(err)
		}
		if head[0] <= 0 || head[0] > storage.MaxSize || head[1] < 0 || head[1] > maxName {
			return errInvalidStream()
		}
		name := make([]byte, head[1])
		if _, err := io.ReadFull(from, name); err != nil {
			return errIncompleteStream(err)
		}
		if err := r.resize(ctx, head[0]); err != nil {
			return err
		}
		if err := r.read(ctx, from); err != nil || len(name) == 0 {
			return err
		}
		if err := r.snapshot(ctx, string(name)); err != nil {
			return err
		}
	}
}

func errIncompleteStream(err error) error {
	return model.Errorf(storage.ErrUnavailable, "incomplete volume stream: %v; check the source node and retry", err)
}

func errInvalidStream() error {
	return model.Invalidf("volume", "the received data is not an LVM volume stream")
}

// resize gives the volume the size of the next image, and creates it for the first.
func (r *receiver) resize(ctx context.Context, size int64) error {
	g, err := r.d.readGroup(ctx)
	if err != nil {
		return err
	}
	size = storage.RoundUp(size, g.extent)
	oldSize := r.size
	r.size = size
	switch {
	case size == oldSize:
		return nil
	case oldSize > size:
		return r.d.lvm(ctx, "lvreduce", "--yes", "--force", "--size", inBytes(size), r.d.fullName(r.tempName))
	case oldSize > 0:
		return r.d.grow(ctx, r.tempName, size)
	}
	need := size
	if r.d.cfg.ThinPool != "" {
		need = storage.MinFreeSpace(size)
	}
	if err := r.d.checkSpaceAndEnableZeroing(ctx, g, need); err != nil {
		return err
	}
	if err := r.d.create(ctx, r.tempName, size); err != nil || r.d.cfg.ThinPool != "" {
		return err
	}
	return r.d.zeroFrom(ctx, r.tempName, 0, size)
}

// read writes the pieces of one image.
func (r *receiver) read(ctx context.Context, from io.Reader) error {
	f, err := os.OpenFile(r.d.path(r.tempName), os.O_WRONLY, 0)
	if err != nil {
		return r.d.storageError(err)
	}
	defer f.Close()
	buf := make([]byte, stride)
	for {
		var piece [2]int64
		if err := binary.Read(from, binary.BigEndian, &piece); err != nil {
			return errIncompleteStream(err)
		}
		at, n := piece[0], piece[1]
		if at < 0 || n < 0 || n > stride || at+n > r.size {
			return errInvalidStream()
		}
		if n == 0 {
			return r.d.storageError(f.Sync())
		}
		if ctx.Err() != nil {
			return r.d.storageError(ctx.Err())
		}
		if _, err := io.ReadFull(from, buf[:n]); err != nil {
			return errIncompleteStream(err)
		}
		if _, err := f.WriteAt(buf[:n], at); err != nil {
			return r.d.storageError(err)
		}
	}
}

// snapshot takes a snapshot of the data received so far.
func (r *receiver) snapshot(ctx context.Context, name string) error {
	if r.d.cfg.ThinPool == "" {
		return model.Invalidf("volume",
			"the volume has snapshot %s, which storage %s cannot store: delete the volume's snapshots first",
			name, r.d.cfg.Name)
	}
	if err := storage.CheckSnapshot(name); err != nil {
		return err
	}
	tempName, err := storage.TempName()
	if err != nil {
		return r.d.storageError(err)
	}
	if err := (Thin{r.d}).snap(ctx, r.tempName, tempName); err != nil {
		return err
	}
	r.snapshots, r.names = append(r.snapshots, tempName), append(r.names, name)
	return nil
}

// publish gives the snapshots and then the volume their final names.
func (r *receiver) publish(ctx context.Context, volume string) error {
	for i, tempName := range r.snapshots {
		finalName := snapName(volume, r.names[i])
		if err := r.d.rename(ctx, tempName, finalName); err != nil {
			return err
		}
		r.snapshots[i] = finalName
	}
	return r.d.rename(ctx, r.tempName, volume)
}
