package storage

import (
	"context"
	"io"
)

// Lineage is which snapshots a volume has. A snapshot goes to other nodes with its id, so two volumes with an id in common have a content in common,
// whatever their names are.
type Lineage struct {
	// Replica: the volume is a copy that only ReceiveInto changes.
	Replica bool   `json:"replica"`
	Marks   []Mark `json:"marks"` // the oldest first
	// Bookmarks are snapshots that need not be there any more. Changes can be sent since one, and nothing else can be done with it.
	Bookmarks []Mark `json:"bookmarks,omitempty"`
	// Part is what Resumer.Parts says of the volume, where somebody has asked for that. With it and no marks there is nothing else of the volume yet.
	Part string `json:"part,omitempty"`
	// Staging is reported like Part, by a target that accepts segments.
	Staging *Staging `json:"staging,omitempty"`
}

// Mark is a snapshot of a Lineage, or a bookmark.
type Mark struct {
	Snapshot string `json:"snapshot"` // its name
	ID       string `json:"id"`       // "" if nobody knows where it came from
}

// Replicator is a Driver that keeps copies of other nodes' volumes, under the same names, and brings them up to date by what has changed.
type Replicator interface {
	// Lineage returns ErrNotFound for a volume that is not there.
	Lineage(ctx context.Context, volid string) (Lineage, error)
	// SendSince writes what a volume has changed from one of its snapshots or bookmarks to a later snapshot; from "" is all up to it. The volume may be in use. ErrNotFound.
	SendSince(ctx context.Context, volid, from, to string, w io.Writer) error
	// ReceiveInto takes what SendSince has written: all of a volume makes the replica volid, or replaces it when it has come whole; changes go into it.
	// It has the content of one snapshot or of the next, never something between. model.ErrConflict for changes that do not belong to it, and for a
	// volume that is no replica.
	ReceiveInto(ctx context.Context, volid string, from io.Reader) error
	// Promote turns a replica into a volume that a guest can write. It is idempotent. The caller has made sure that nobody writes the original.
	Promote(ctx context.Context, volid string) error
	// Demote turns a volume into a replica again, as it was at a snapshot. What was written later is lost. ErrInUse, ErrNotFound.
	Demote(ctx context.Context, volid, snapshot string) error
	// Rename gives a volume that nobody uses, with its snapshots, another name of the same guest's. ErrInUse, ErrNotFound, ErrExists.
	Rename(ctx context.Context, volid, to string) error
}

// Resumer is a Replicator that keeps what has come of a volume when the stream breaks off, so that only the rest has to be sent.
type Resumer interface {
	// Parts lists the volumes of which something has come, and for each what SendRest wants to know.
	Parts(ctx context.Context) (map[string]string, error)
	// SendRest writes for ReceiveInto what is missing there. ErrNotFound if volid has no such snapshot: then a new one is sent, in the part's place.
	SendRest(ctx context.Context, volid, part string, w io.Writer) error
	// Forget throws away what has come of a volume. The replica, if there is one, stays as it is.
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

// Bookmarker is a Replicator that can send changes since a snapshot that is gone.
type Bookmarker interface {
	// Bookmark lets a bookmark stand for a snapshot, and no more for the one for which it stood.
	Bookmark(ctx context.Context, volid, snapshot, bookmark string) error
}
