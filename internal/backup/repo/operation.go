package repo

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kopia/kopia/repo/blob"

	"sauh.dev/sauh/internal/storage"
)

// cleanupTimeout limits how long a failed operation delays its error to free space.
const cleanupTimeout = 10 * time.Second

// operation is the state of one call of a Target's method. The context carries it to [store], the blob storage that
// kopia uses.
//
// kopia retries some requests forever and drops the cause of others. The store therefore cancels the operation on its
// first failure, and that failure is the operation's error.
type operation struct {
	cancel context.CancelCauseFunc

	mu      sync.Mutex
	failure error
	stored  int64
	// unindexed are the packs and kopia session markers that no index can refer to yet.
	unindexed []blob.ID
	// If metered is set, transferredBytes, which counts both directions, is reported as the operation's progress.
	metered          bool
	transferredBytes int64
}

type operationKey struct{}

func operationOf(ctx context.Context) *operation {
	if op, ok := ctx.Value(operationKey{}).(*operation); ok {
		return op
	}
	return &operation{cancel: func(error) {}}
}

func (op *operation) fail(err error) {
	op.mu.Lock()
	defer op.mu.Unlock()
	if op.failure == nil {
		op.failure = err
		op.cancel(err)
	}
}

// progress serializes the reports of the operation's goroutines.
func (op *operation) progress(ctx context.Context, done, total int64) {
	op.mu.Lock()
	defer op.mu.Unlock()
	storage.Progress(ctx, done, total)
}

// meter begins the operation's only phase, and reports transferred bytes as progress. It is for work of unknown size.
func (op *operation) meter(ctx context.Context, phase string) {
	op.mu.Lock()
	defer op.mu.Unlock()
	op.metered = true
	storage.Phase(ctx, phase)
}

func (op *operation) addTransferred(ctx context.Context, bytes int) {
	op.mu.Lock()
	defer op.mu.Unlock()
	if op.metered {
		op.transferredBytes += int64(bytes)
		storage.Progress(ctx, op.transferredBytes, 0)
	}
}

// recordWrite records a blob before it is written, because a write that fails may still take effect.
func (op *operation) recordWrite(id blob.ID, size int) {
	op.mu.Lock()
	defer op.mu.Unlock()
	op.stored += int64(size)
	if isPackOrSession(id) {
		op.unindexed = append(op.unindexed, id)
	} else if isIndex(id) {
		op.unindexed = nil
	}
}

func (op *operation) state() (stored int64, unindexed []blob.ID, failure error) {
	op.mu.Lock()
	defer op.mu.Unlock()
	return op.stored, slices.Clone(op.unindexed), op.failure
}

// run calls f as an operation. If it fails, run deletes its unindexed blobs, which maintenance would keep for days.
func (s *store) run(parent context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	op := &operation{cancel: cancel}
	err := f(context.WithValue(ctx, operationKey{}, op))
	if err == nil {
		return nil
	}
	_, unindexed, failure := op.state()
	if failure == nil || errors.Is(failure, storage.ErrNoSpace) {
		s.discard(parent, unindexed)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (s *store) discard(ctx context.Context, ids []blob.ID) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupTimeout)
	defer cancel()
	for _, id := range slices.Backward(ids) {
		if err := s.backend.remove(ctx, id); err != nil {
			return // maintenance deletes the rest
		}
	}
}
