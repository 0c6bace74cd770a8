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
	// Compared is set if the segment omits the blocks whose digests match those on the target.
	Compared bool `json:"compared,omitempty"`
	// Data is the number of bytes that a new image will occupy.
	Data int64 `json:"data,omitempty"`
}

// Partial describes an unfinished transfer. Below Offset, the target has every block that the source has not written
// since the snapshot Mark.
type Partial struct {
	// Base is the ID of the replica's snapshot that the transfer updates, or "" for a new image.
	Base string `json:"base,omitempty"`
	// Mark is the ID of a snapshot of the source.
	Mark   string `json:"mark,omitempty"`
	Offset int64  `json:"offset,omitempty"`
	Size   int64  `json:"size,omitempty"` // of the image; 0 if there is no transfer
}

// Staging is the state of a volume on a [Stager], from which the source decides where to resume a transfer.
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

// MaxSegment bounds the data of a segment, in bytes. At most this much must be sent again after a crash of the target.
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
	// Staging returns the state of a volume's replica and partial transfer. The volume need not exist.
	Staging(ctx context.Context, volid string) (Staging, error)
	// Digests returns the concatenated digests of the blocks of ranges, which have at most MaxSegment bytes. They are
	// those of the replica at the snapshot with the ID base, and may be read while a segment arrives. If base is "",
	// they are those of the partial new image, which must be idle. Errors: model.ErrConflict.
	Digests(ctx context.Context, volid, base string, ranges []Range) ([]byte, error)
	// Seed copies the volume from into a partial new image of volid, so that a full sync only has to send the blocks
	// that differ. It does nothing if volid exists or has a partial transfer.
	Seed(ctx context.Context, volid, from string) error
	// DropPartials deletes the partial transfers of a guest's volumes, except where keep returns true.
	DropPartials(ctx context.Context, id model.VMID, keep func(volid string) bool) error
}
