package dirty

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"

	"sauh.dev/sauh/internal/storage"
)

var errChangesUnknown = errors.New("the changes since the previous pass are unknown")

// imageCopy sends the passes of a copy whose target reads as zeroes at first. It sends zeroes only where it has sent
// data before, because they would take space on a thin target.
type imageCopy struct {
	// hasData has an element for every storage.MaxPart bytes.
	hasData []bool
}

// send writes the changes of an image that nothing writes as [storage.Changes], and returns how many bytes it has read.
func (c *imageCopy) send(ctx context.Context, image *os.File, changes []storage.Change, w io.Writer) (int64, error) {
	size, err := image.Seek(0, io.SeekEnd)
	if err != nil {
		return 0, err
	}
	c.hasData = append(c.hasData, make([]bool, max(0, int(size/storage.MaxPart)+1-len(c.hasData)))...)
	var total int64
	for _, r := range changes {
		if !r.Zero {
			total += r.Length
		}
	}
	storage.ExpectBytes(w, total)
	out, err := storage.WriteChanges(w, storage.Changes{To: storage.Mark{ID: trackedBitmap}, Size: size})
	if err != nil {
		return 0, err
	}
	buffer, zeroes := make([]byte, storage.MaxPart), make([]byte, storage.MaxPart)
	for _, r := range changes {
		for at, end := r.Offset, r.Offset+r.Length; at < end; at = (at/storage.MaxPart + 1) * storage.MaxPart {
			part, hasData := buffer[:min(storage.MaxPart-at%storage.MaxPart, end-at)], &c.hasData[at/storage.MaxPart]
			if !r.Zero {
				if _, err := image.ReadAt(part, at); err != nil || ctx.Err() != nil {
					return 0, errors.Join(err, context.Cause(ctx))
				}
			}
			switch {
			case !r.Zero && !bytes.Equal(part, zeroes[:len(part)]):
				*hasData, err = true, out.Part(at, part)
			case *hasData:
				err = out.Zeroes(at, int64(len(part)))
			case !r.Zero:
				storage.CountSkippedBytes(w, int64(len(part)))
			}
			if err != nil {
				return 0, err
			}
		}
	}
	storage.ExpectBytes(w, 0) // zeroes take no space in the stream
	return total, out.End()
}
