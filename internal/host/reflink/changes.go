package reflink

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Range is a part of a file, in bytes.
type Range struct{ Offset, Length int64 }

// Changes returns the ranges in which current may differ from old, in order. If old is nil, they are the ranges that
// hold data. Each is widened to a multiple of grain bytes, but ends with current. Writes during the call may be missed.
// The error is errors.ErrUnsupported unless both are on the same XFS.
func Changes(old, current *os.File, grain int64) ([]Range, error) {
	before, after := &extentMap{file: old}, &extentMap{file: current}
	size, err := sizeOnSameXFS(cmp.Or(old, current), current)
	if err != nil {
		return nil, err
	}
	var all []Range
	for at := int64(0); at < size; {
		a, errA := before.at(at)
		b, errB := after.at(at)
		if err := cmp.Or(errA, errB); err != nil {
			return nil, err
		}
		end := min(a.end, b.end, size)
		if a.physical != b.physical || a.physical == unknown {
			begin, stop := at/grain*grain, min((end+grain-1)/grain*grain, size)
			if last := len(all) - 1; last >= 0 && all[last].Offset+all[last].Length >= begin {
				all[last].Length = stop - all[last].Offset
			} else {
				all = append(all, Range{begin, stop - begin})
			}
		}
		at = end
	}
	return all, nil
}

// sizeOnSameXFS returns the size of b.
func sizeOnSameXFS(a, b *os.File) (int64, error) {
	var fs unix.Statfs_t
	var statA, statB unix.Stat_t
	err := errors.Join(unix.Fstatfs(int(b.Fd()), &fs), unix.Fstat(int(a.Fd()), &statA), unix.Fstat(int(b.Fd()), &statB))
	if err == nil && (fs.Type != unix.XFS_SUPER_MAGIC || statA.Dev != statB.Dev) {
		err = errors.ErrUnsupported
	}
	return statB.Size, err
}

// The values of piece.physical that are not addresses.
const (
	zeroes  = -1
	unknown = -2
)

// piece says where a file's content is stored, from a given offset until end.
type piece struct{ physical, end int64 }

// fiemap is the argument of FS_IOC_FIEMAP (linux/fiemap.h).
type fiemap struct {
	start, length           int64
	flags, mapped, count, _ uint32
	extents                 [1024]extent
}

type extent struct {
	logical, physical, length int64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

const (
	fsIocFiemap     = 0xc020660b
	fiemapSync      = 0x1
	extentUnwritten = 0x800
	// plainExtent has the flags that leave the physical address valid: last, merged and shared.
	plainExtent = 0x1 | 0x1000 | 0x2000
)

// extentMap reads the extents of a file in batches. A nil file has none.
type extentMap struct {
	file    *os.File
	batch   fiemap
	pending []extent
	done    bool
}

// at returns the piece at an offset. Offsets must not decrease.
func (m *extentMap) at(offset int64) (piece, error) {
	for len(m.pending) > 0 && m.pending[0].logical+m.pending[0].length <= offset {
		m.pending = m.pending[1:]
	}
	if len(m.pending) == 0 && m.file != nil && !m.done {
		m.batch = fiemap{start: offset, length: math.MaxInt64 - offset, flags: fiemapSync}
		m.batch.count = uint32(len(m.batch.extents))
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, m.file.Fd(), fsIocFiemap, uintptr(unsafe.Pointer(&m.batch)))
		if errno != 0 {
			return piece{}, fmt.Errorf("read the extent map of %s: %w", m.file.Name(), errno)
		}
		m.pending, m.done = m.batch.extents[:m.batch.mapped], m.batch.mapped == 0
	}
	if len(m.pending) == 0 {
		return piece{zeroes, math.MaxInt64}, nil
	}
	switch e := m.pending[0]; {
	case offset < e.logical:
		return piece{zeroes, e.logical}, nil
	case e.flags&^plainExtent == extentUnwritten:
		return piece{zeroes, e.logical + e.length}, nil
	case e.flags&^plainExtent != 0:
		return piece{unknown, e.logical + e.length}, nil
	default:
		return piece{e.physical + offset - e.logical, e.logical + e.length}, nil
	}
}
