package zfs

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/storage"
)

// The output of `zfs send`, plain or raw, is a sequence of fixed-size records, some of which have a payload. They are
// dmu_replay_record_t of OpenZFS's sys/zfs_ioctl.h, in the byte order of the sender. zfs-fuse has the same layout.
const (
	recordSize = 312

	recordBegin, recordObject, recordFreeObjects, recordWrite, recordFree, recordEnd = 0, 1, 2, 3, 4, 5
	recordObjectRange                                                                = 9
)

// imageObject returns the number of the ZFS object that holds a volume's content.
func (d *Driver) imageObject(ctx context.Context, x dataset) (uint64, error) {
	const zvolObject = 1
	if x.zvol {
		return zvolObject, nil
	}
	path, err := d.layoutOf(x).open(ctx, x)
	if err != nil {
		return 0, err
	}
	var st unix.Stat_t
	err = unix.Stat(path, &st)
	return st.Ino, d.storageError(err)
}

// readChanges lists what a stream writes and frees in the first size bytes of an object.
func readChanges(stream io.Reader, object uint64, size int64) ([]storage.Change, error) {
	var all []storage.Change
	var record [recordSize]byte
	short := func(at int) uint64 { return uint64(binary.NativeEndian.Uint32(record[at:])) }
	long := func(at int) uint64 { return binary.NativeEndian.Uint64(record[at:]) }
	add := func(offset, length uint64, zero bool) {
		if end := uint64(size); long(8) == object && offset < end { //nolint:gosec // a size is positive
			//nolint:gosec // both are at most size
			all = appendChange(all, storage.Change{
				Offset: int64(offset), Length: int64(min(length, end-offset)), Zero: zero,
			})
		}
	}
	for {
		if _, err := io.ReadFull(stream, record[:]); err != nil {
			return nil, fmt.Errorf("the output of `zfs send` is incomplete: %w", err)
		}
		var payload uint64
		switch kind := short(0); kind {
		case recordBegin:
			payload = short(4)
		case recordObject:
			payload = cmp.Or(short(36), (short(28)+7)&^7) // the bonus buffer, raw or plain
		case recordFreeObjects, recordObjectRange:
		case recordWrite:
			add(long(24), long(32), false)
			if payload = long(32); record[50] != 0 { // it is compressed or raw
				payload = long(96)
			}
		case recordFree:
			add(long(16), long(24), true)
		case recordEnd:
			return inOrder(all)
		default:
			return nil, fmt.Errorf("the output of `zfs send` has a record of the unknown type %d", kind)
		}
		if _, err := io.CopyN(io.Discard, stream, int64(payload)); err != nil { //nolint:gosec // at most one block
			return nil, fmt.Errorf("the output of `zfs send` is incomplete: %w", err)
		}
	}
}

// appendChange joins adjacent ranges of one kind.
func appendChange(all []storage.Change, c storage.Change) []storage.Change {
	if last := len(all) - 1; last >= 0 && all[last].Zero == c.Zero && all[last].Offset+all[last].Length == c.Offset {
		all[last].Length += c.Length
		return all
	}
	return append(all, c)
}

// inOrder sorts the changes of a stream, which frees the end of an object first. A hole may reach into that end.
func inOrder(all []storage.Change) (sorted []storage.Change, err error) {
	slices.SortFunc(all, func(a, b storage.Change) int { return cmp.Compare(a.Offset, b.Offset) })
	var end int64
	for _, c := range all {
		if c.Offset < end {
			if !c.Zero || !sorted[len(sorted)-1].Zero {
				return nil, fmt.Errorf("the output of `zfs send` changes offset %d twice", c.Offset)
			}
			c.Offset, c.Length = end, max(0, c.Offset+c.Length-end)
		}
		sorted, end = appendChange(sorted, c), c.Offset+c.Length
	}
	return sorted, nil
}
