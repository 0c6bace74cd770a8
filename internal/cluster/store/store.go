// Package store defines the cluster's replicated key-value store: a flat map with one revision counter, which is read,
// watched, and changed by compare-and-swap.
//
// This package holds only the contract. store/etcd implements it with an embedded etcd and store/mem in memory, and
// both pass the suite in store/storetest.
//
// Invariant: every key that a transaction writes is compared in the same transaction, so a proposal that is delivered
// late or twice cannot overwrite a newer change. Start reading at [Store].
package store

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/core/model"
)

var (
	// ErrNotFound means that the key does not exist.
	ErrNotFound = model.ErrNotFound
	// ErrConflict means that a condition of the transaction failed, and nothing was written.
	ErrConflict = model.ErrConflict
	// ErrNoQuorum means that no majority responded in time. The transaction may still be committed later, so read the
	// keys again. Resending the same Txn is a new transaction, whose conditions fail if the first was committed.
	ErrNoQuorum = model.ErrNoQuorum
	// ErrCompacted means that the requested revision is gone. List again, and watch from there.
	ErrCompacted = errors.New("revision compacted")
	// ErrClosed means that the store was closed.
	ErrClosed = errors.New("store closed")
)

// KV is a key, its value and the revisions that created and last changed it.
type KV struct {
	Key            string
	Value          []byte
	CreateRevision int64
	ModRevision    int64
}

// Read is the consistency level of a read.
type Read int

const (
	// Linearizable reads see every write that was acknowledged before; they need a quorum.
	Linearizable Read = iota
	// Local reads are served from this node's copy, even without quorum, and may be stale.
	Local
)

// Cond requires that a key's ModRevision equals Revision. 0 requires that the key does not exist.
type Cond struct {
	Key      string
	Revision int64
}

// Op puts a value, or deletes the key.
type Op struct {
	Key    string
	Value  []byte
	Delete bool
}

// Txn is an atomic change: if all conditions in If hold, all operations in Then are applied. Each key in Then must also
// appear in If, or the Txn is rejected as invalid.
type Txn struct {
	If   []Cond
	Then []Op
}

// Event is one change of one key. Deleted keys carry only Key and ModRevision.
type Event struct {
	KV
	Deleted bool
}

// Batch is all changes of one or more revisions, in order, never split inside a revision.
type Batch struct {
	Revision int64
	Events   []Event
	// Err ends the watch: ErrCompacted, ErrClosed or the context's error. The channel is closed after it.
	Err error
}

// Store is safe for concurrent use. Every method returns when ctx is done, and within a second once the member knows
// that it has no quorum. While it knows a leader, it waits up to five seconds for a slow response.
type Store interface {
	// Get returns a key. Errors: ErrNotFound, and ErrNoQuorum for a Linearizable read.
	Get(ctx context.Context, key string, r Read) (KV, error)
	// List returns the keys under prefix in order, and the revision of the result. Watch from that revision + 1.
	List(ctx context.Context, prefix string, r Read) ([]KV, int64, error)
	// Txn commits t at most once and returns its revision. It retries if a response is lost, and recognizes an earlier
	// attempt that was committed. Errors: ErrConflict, ErrNoQuorum, model.ErrInvalid.
	Txn(ctx context.Context, t Txn) (int64, error)
	// Watch delivers every change under prefix from revision from (inclusive) without a gap, until ctx is done.
	Watch(ctx context.Context, prefix string, from int64) <-chan Batch
}

// Put returns an Op that sets key.
func Put(key string, value []byte) Op { return Op{Key: key, Value: value} }

// Delete returns an Op that removes key.
func Delete(key string) Op { return Op{Key: key, Delete: true} }
