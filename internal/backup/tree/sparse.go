package tree

import (
	"errors"
	"fmt"
	"strconv"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
)

// maxExtents keeps the map of a sparse file below 1 MiB, the most that earlier Sauh releases can read.
const maxExtents = 25_000

// dataExtents returns the parts of a file that are not holes. If there are too many, small holes count as data.
func dataExtents(fd int, size int64) ([]backup.Extent, error) {
	var all []backup.Extent
	for at, minHole := int64(0), int64(blockSize); at < size; {
		start, err := unix.Seek(fd, at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break
		} else if err != nil {
			return nil, err
		}
		if at, err = unix.Seek(fd, start, unix.SEEK_HOLE); err != nil {
			return nil, err
		}
		all = appendExtent(all, backup.Extent{Offset: start, Length: at - start}, minHole)
		for len(all) > maxExtents {
			minHole *= 2
			fine := all
			all = nil
			for _, e := range fine {
				all = appendExtent(all, e, minHole)
			}
		}
	}
	return all, nil
}

func appendExtent(all []backup.Extent, e backup.Extent, minHole int64) []backup.Extent {
	if n := len(all) - 1; n >= 0 && e.Offset-all[n].Offset-all[n].Length < minHole {
		all[n].Length = e.Offset + e.Length - all[n].Offset
		return all
	}
	return append(all, e)
}

// makeSparse turns h into the header of a sparse file in GNU tar's format 1.0. It returns the map that precedes the
// data.
func (h *header) makeSparse(extents []backup.Extent) []byte {
	h.records["GNU.sparse.major"], h.records["GNU.sparse.minor"] = "1", "0"
	h.records["GNU.sparse.name"], h.records["GNU.sparse.realsize"] = h.name, strconv.FormatInt(h.size, 10)
	text, stored := fmt.Appendf(nil, "%d\n", len(extents)+1), int64(0)
	for _, e := range extents {
		text, stored = fmt.Appendf(text, "%d\n%d\n", e.Offset, e.Length), stored+e.Length
	}
	text = fmt.Appendf(text, "%d\n0\n", h.size) // GNU tar takes the size from the last extent
	text = append(text, padding(int64(len(text)))...)
	h.name, h.size = "./GNUSparseFile.0/file", int64(len(text))+stored
	return text
}
