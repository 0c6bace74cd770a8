package syncrep

import (
	"bytes"
	"crypto/sha256"

	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/vm/block"
)

const (
	// blockSize is the unit of comparison. The last block of a disk may be shorter.
	blockSize = block.Granularity
	// spanSize is how much of a disk is mapped at once, and copied between two drains of the guest's requests.
	spanSize = 1 << 30
	// batchBlocks is the number of digests in one request.
	batchBlocks = 256
)

// blockMap has one element for each block of a span, which is 1 if an extent of interest overlaps the block.
type blockMap []byte

// mapBlocks maps the span at offset of a disk that has size bytes.
func mapBlocks(
	image *nbd.Conn, metaContext string, offset, size int64, wanted func(flags uint32) bool,
) (blockMap, error) {
	end := min(offset+spanSize, size)
	m := make(blockMap, (end-offset+blockSize-1)/blockSize)
	for at := offset; at < end; {
		extents, err := image.Status(metaContext, at, end-at)
		if err != nil {
			return nil, err
		}
		for _, e := range extents {
			if at += e.Length; wanted(e.Flags) {
				for n := (e.Offset - offset) / blockSize; n*blockSize < at-offset; n++ {
					m[n] = 1
				}
			}
		}
	}
	return m, nil
}

func isData(flags uint32) bool { return flags&nbd.Zero == 0 }

func isDirty(flags uint32) bool { return flags != 0 }

// readRuns reads the blocks at ascending offsets, and calls f for each run of adjacent ones. f must not keep data.
func readRuns(image *nbd.Conn, offsets []int64, size int64, f func(data []byte, offset int64) error) error {
	buffer := make([]byte, min(nbd.MaxRequest, len(offsets)*blockSize))
	for len(offsets) > 0 {
		n := 1
		for n < len(offsets) && n*blockSize < len(buffer) && offsets[n] == offsets[n-1]+blockSize {
			n++
		}
		data := buffer[:min(int64(n)*blockSize, size-offsets[0])]
		if _, err := image.Read(data, offsets[0]); err != nil {
			return err
		}
		if err := f(data, offsets[0]); err != nil {
			return err
		}
		offsets = offsets[n:]
	}
	return nil
}

// digest is a block's SHA-256, or all zeroes if the block is.
type digest [sha256.Size]byte

func isZero(data []byte) bool { return data[0] == 0 && bytes.Equal(data[1:], data[:len(data)-1]) }

func digestOf(data []byte) digest {
	if isZero(data) {
		return digest{}
	}
	return sha256.Sum256(data)
}
