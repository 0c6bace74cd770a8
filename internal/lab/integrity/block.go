// Package integrity is a disk workload that detects corruption. Parallel writers scatter self-describing blocks over a
// sparse disk, and a checker derives from their history what each block may hold.
//
// The guest only executes requests ([Server]). The history stays with the client, so no fault of the guest can change
// it. The package does not measure disk speed. Start reading at [Prepare]; DESIGN.md has the rules.
package integrity

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

const (
	// BlockSize is the unit of writes and checks, in bytes.
	BlockSize = 4 << 10
	// ClusterSize is qcow2's unit of allocation, and the granularity of QEMU's dirty bitmaps.
	ClusterSize = 64 << 10

	clusterBlocks = ClusterSize / BlockSize
	headerSize    = 24
)

// content identifies what a block holds. The zero value is a block of zeroes.
type content struct {
	Run     uint64
	Block   int64
	Version int64 // the number of the request that wrote it, or garbage
}

// garbage is the version of a block that no request wrote in that form.
const garbage = -1

func (c content) appendTo(b []byte) []byte {
	le := binary.LittleEndian
	return le.AppendUint64(le.AppendUint64(le.AppendUint64(b, c.Run), uint64(c.Block)), uint64(c.Version))
}

// fill writes the block. The body is an incompressible function of the header, so it is also the header's checksum.
func (c content) fill(block []byte) {
	if c == (content{}) {
		clear(block)
		return
	}
	c.appendTo(block[:0])
	x := mix(mix(c.Run)^uint64(c.Block)) ^ uint64(c.Version)
	for i := headerSize; i < BlockSize; i += 8 {
		x = mix(x)
		binary.LittleEndian.PutUint64(block[i:], x)
	}
}

// mix is a permutation that is cheap on an emulated CPU. The factor is 2^64 divided by the golden ratio.
func mix(x uint64) uint64 { return (x^x>>29)*0x9e3779b97f4a7c15 + 1 }

// classify identifies a block by all of its bytes. It overwrites scratch, which has the same size.
func classify(block, scratch []byte) content {
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(block[8*i:]) }
	c := content{Run: field(0), Block: int64(field(1)), Version: int64(field(2))}
	if c.fill(scratch); !bytes.Equal(block, scratch) {
		return content{Version: garbage}
	}
	return c
}

func (c content) String() string {
	switch c.Version {
	case 0:
		return "zeroes"
	case garbage:
		return "garbage"
	}
	return fmt.Sprintf("write %d to offset %#x", c.Version, c.Block*BlockSize)
}
