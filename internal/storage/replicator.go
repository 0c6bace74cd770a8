package storage

import (
	"context"
	"io"
)

// Lineage lists a volume's snapshots. A snapshot keeps its ID when it is sent to another node, so two volumes that
// share an ID share that content, whatever their names.
type Lineage struct {
	// Replica is set if the volume is a replica, which only ReceiveInto changes.
	Replica bool   `json:"replica"`
	Marks   []Mark `json:"marks"` // oldest first
	// Bookmarks stand for snapshots that may have been deleted. They serve only as the base of an incremental send.
	Bookmarks []Mark `json:"bookmarks,omitempty"`
	// ResumeToken is the volume's token from Resumer.ResumeTokens, if that was requested. If it is set and Marks is
	// empty, only the partial transfer exists.
	ResumeToken string `json:"part,omitempty"`
	// Staging, too, is set only on request, by a target that accepts segments.
	Staging *Staging `json:"staging,omitempty"`
}

// Mark identifies a snapshot or a bookmark in a Lineage. Replication calls it a sync point.
type Mark struct {
	Snapshot string `json:"snapshot"` // its name
	ID       string `json:"id"`       // "" if its origin is unknown
}

// Replicator is a Driver that keeps replicas of other nodes' volumes under the same names, and updates them
// incrementally.
type Replicator interface {
	// Lineage returns ErrNotFound if the volume does not exist.
	Lineage(ctx context.Context, volid string) (Lineage, error)
	// SendSince writes the changes between a snapshot or bookmark and a later snapshot. If from is "", it writes a full
	// stream. The volume may be in use. Errors: ErrNotFound.
	SendSince(ctx context.Context, volid, from, to string, w io.Writer) error
	// ReceiveInto applies the output of SendSince. A full stream creates the replica volid, or replaces it once the
	// stream is complete; an incremental stream updates it. The replica always has the content of the old or the new
	// snapshot. It returns model.ErrConflict if the changes do not apply or the volume is not a replica.
	ReceiveInto(ctx context.Context, volid string, from io.Reader) error
	// Promote turns a replica into a volume that a guest can write. It is idempotent. The caller must ensure that no
	// node writes the source volume.
	Promote(ctx context.Context, volid string) error
	// Demote turns a volume back into a replica at a snapshot, discarding later writes. Errors: ErrInUse, ErrNotFound.
	Demote(ctx context.Context, volid, snapshot string) error
	// Rename renames an unused volume, with its snapshots, within the same guest. Errors: ErrInUse, ErrNotFound,
	// ErrExists.
	Rename(ctx context.Context, volid, to string) error
}

// Resumer is a Replicator that keeps the received part of an interrupted stream, so that only the rest has to be sent.
type Resumer interface {
	// ResumeTokens maps each partially received volume to its resume token for SendRest.
	ResumeTokens(ctx context.Context) (map[string]string, error)
	// SendRest writes the rest of the interrupted stream whose resume token is part, for ReceiveInto. It returns
	// ErrNotFound if volid no longer has the snapshot; the caller then sends a new stream, which replaces the partially
	// received data.
	SendRest(ctx context.Context, volid, part string, w io.Writer) error
	// Forget discards the partially received data of a volume. An existing replica is unchanged.
	Forget(ctx context.Context, volid string) error
}

// Estimator is a Replicator that knows the size of a stream in advance.
type Estimator interface {
	// Estimate returns the approximate number of bytes that SendSince would write, or 0 if that is unknown.
	Estimate(ctx context.Context, volid, from, to string) int64
}

// Brancher is a Replicator that can create a replica without copying data.
type Brancher interface {
	// Branch creates the replica volid from a snapshot of another volume, whose content does not change. That snapshot
	// and the older ones move to the replica. Either volume can be deleted first. Errors: ErrNotFound,
	// errors.ErrUnsupported.
	Branch(ctx context.Context, volid, from, snapshot string) error
	// ReleaseSnapshots prepares for discarding the snapshots after one, or all of them for "". It returns ErrInUse if
	// another volume shares them, and deletes those that were retained only for a volume that is gone.
	ReleaseSnapshots(ctx context.Context, volid, after string) error
}

// Bookmarker is a Replicator that can send changes since a deleted snapshot.
type Bookmarker interface {
	// Bookmark creates a bookmark of a snapshot, replacing any bookmark with that name.
	Bookmark(ctx context.Context, volid, snapshot, bookmark string) error
}
