package storage

import (
	"bytes"
	"context"
	"crypto/sha256"

	"sauh.dev/sauh/internal/core/model"
)

// Segment restricts a stream of [Changes] to a range of the image. The segments of a transfer, and the parts of a
// segment, are sent in ascending order. The target keeps what has arrived as a [Partial], and has the new snapshot
// after the segment that ends at the image's size.
type Segment struct {
	Begin int64 `json:"begin"`
	End   int64 `json:"end"`
	// Resumes is the partial transfer that this one continues, or zero if it starts at the beginning.
	Resumes Partial `json:"resumes,omitzero"`
	// Compared is set if blocks are omitted because of their digests.
	Compared bool `json:"compared,omitempty"`
	// Data is the number of bytes that a new image will occupy.
	Data int64 `json:"data,omitempty"`
}

// Partial describes an unfinished transfer. Below Offset, it has every block that was not written since Mark.
type Partial struct {
	// Base is the ID of the replica's snapshot that it changes, or "" for a new image.
	Base string `json:"base,omitempty"`
	// Mark is the ID of a snapshot of the source.
	Mark   string `json:"mark,omitempty"`
	Offset int64  `json:"offset,omitempty"`
	Size   int64  `json:"size,omitempty"` // of the image; 0 if there is no transfer
}

// Staging is what a source needs to know about a volume of a [Stager].
type Staging struct {
	ReplicaSize int64   `json:"replica_size,omitempty"` // 0 if there is no replica
	Partial     Partial `json:"partial,omitzero"`
}

// Range is a part of an image, in bytes.
type Range struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// DigestBlock is the unit in which images are compared, in bytes. The last block of a range may be shorter.
const DigestBlock = 64 << 10

// MaxSegment bounds the data of a segment, in bytes. It is what a crash of the target can cost.
const MaxSegment = 256 << 20

// Digest identifies the content of a block. It is zero for a block of zeroes.
type Digest [sha256.Size]byte

// IsZero reports whether b consists of zeroes.
func IsZero(b []byte) bool { return len(b) == 0 || b[0] == 0 && bytes.Equal(b[1:], b[:len(b)-1]) }

// DigestOf returns the digest of a block.
func DigestOf(block []byte) Digest {
	if IsZero(block) {
		return Digest{}
	}
	return sha256.Sum256(block)
}

// Stager is a Replicator that receives streams of [Changes] in segments.
type Stager interface {
	// Staging also works for a volume that does not exist.
	Staging(ctx context.Context, volid string) (Staging, error)
	// Digests returns the concatenated digests of the blocks of ranges, which have at most MaxSegment bytes. They are
	// those of the replica at the snapshot with the ID base, and may be read while a segment arrives. If base is "",
	// they are those of the partial new image, which must be idle. Errors: model.ErrConflict.
	Digests(ctx context.Context, volid, base string, ranges []Range) ([]byte, error)
	// Seed copies a volume to a partial new image of volid, unless volid exists or has one.
	Seed(ctx context.Context, volid, from string) error
	// DropPartials deletes the partial transfers of a guest's volumes, except where keep returns true.
	DropPartials(ctx context.Context, id model.VMID, keep func(volid string) bool) error
}
