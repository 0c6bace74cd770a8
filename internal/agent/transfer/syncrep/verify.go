package syncrep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
)

var errDiffers = errors.New("the replica differs")

// verification asks a session that is in sync to compare the disks with their replicas.
type verification struct {
	ctx    context.Context //nolint:containedctx // of the task, which gets the progress
	logf   func(string, ...any)
	result chan error
}

func (s *Service) sessionOf(ctx context.Context, id model.VMID) (found *session) {
	_ = s.withEntry(ctx, id, func(e *entry) error { // after an error, the result is nil
		if e.link != nil {
			found = e.link.session
		}
		return nil
	})
	return found
}

// Verify compares a running guest's disks with their replicas. If they differ, it returns an error and begins a resync.
func (s *Service) Verify(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
	running := s.sessionOf(ctx, id)
	if running == nil || !replica.Current(s.cachedRecord(id), s.Node) {
		return model.Errorf(model.ErrBusy, "guest %s must be running and in sync; see `sauh replication list`", id)
	}
	v := verification{ctx, logf, make(chan error, 1)}
	select {
	case running.verify <- v:
		return <-v.result
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(commitTimeout):
		return model.Errorf(model.ErrBusy, "the replica of guest %s is being verified or synced; retry later", id)
	}
}

// compare runs a verification. It returns an error if the replica differs.
func (s *session) compare(ctx context.Context, c *connection, v verification) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(v.ctx, cancel)()
	var (
		mu                    sync.Mutex
		suspects              []nbd.Extent
		done, wrong, skipped  int64
		first                 string
		total                 = s.link.size()
		interrupted, mismatch error
	)
	storage.Phase(v.ctx, model.PhaseVerify)
	for _, d := range s.link.attached {
		one := scan{session: s, conn: c, disk: d}
		one.onProgress = func(n int64) {
			mu.Lock()
			defer mu.Unlock()
			done += n
			storage.Progress(v.ctx, min(done, total), total)
		}
		one.onDifference = func(_ context.Context, _ *nbd.Window, data []byte, offset int64, _ bool) error {
			mu.Lock()
			defer mu.Unlock()
			for at := int64(0); at < int64(len(data)); at += blockSize {
				suspects = append(suspects, nbd.Extent{
					Offset: offset + at, Length: min(blockSize, int64(len(data))-at),
				})
			}
			return nil
		}
		one.onSpanDone = func(ctx context.Context, w *nbd.Window) error {
			err := d.qemu.Drain(ctx) // a write that the local disk has may not have reached the relay yet
			for _, e := range suspects {
				if err != nil || w.Written(e.Offset, e.Length) {
					skipped++
					continue
				}
				wrong, first = wrong+1, cmp.Or(first, fmt.Sprintf("%s at byte %d", d.Disk, e.Offset))
			}
			if suspects = nil; wrong > 0 {
				return errDiffers
			}
			return err
		}
		interrupted = s.betweenOperations(ctx, func(ctx context.Context) error {
			suspects = nil
			return one.run(ctx)
		})
		if interrupted != nil {
			interrupted = fmt.Errorf("the verification of %s is incomplete: %w", d.Disk,
				cmp.Or(v.ctx.Err(), c.Err(), interrupted))
			break
		}
	}
	if wrong > 0 {
		mismatch = fmt.Errorf("%w, first in %s; it is being resynced", errDiffers, first)
		s.forgetBitmaps(context.WithoutCancel(ctx), c)
	} else if interrupted == nil {
		v.logf("the copies of %s are identical; %d blocks were being written and were skipped",
			units.FormatBytes(total), skipped)
	}
	v.result <- cmp.Or(mismatch, interrupted)
	return mismatch
}

// forgetBitmaps makes the next resync compare all blocks.
func (s *session) forgetBitmaps(ctx context.Context, c *connection) {
	s.bitmapsInvalid = true
	// QEMU may be waiting for writes that are held back until the replica has them
	ctx, cancel := context.WithTimeout(ctx, reconcileInterval)
	defer cancel()
	for _, d := range s.link.attached {
		// Remove the bitmap too, because a later session starts without bitmapsInvalid.
		_ = d.qemu.RemoveBitmap(ctx, d.bitmap(basePrefix+c.Copies[d.volume]))
	}
}

// Await returns when a guest is in sync, or with the error of the next attempt.
func (s *Service) Await(ctx context.Context, id model.VMID) error {
	storage.Phase(ctx, model.PhaseReplicate)
	var woken *session
	for failures := s.cachedRecord(id).Failures; ctx.Err() == nil; wait.Sleep(ctx, pollInterval) {
		r, running := s.cachedRecord(id), s.sessionOf(ctx, id)
		job, _ := s.job(id)
		switch {
		case s.InSync(id):
			return nil
		case r.Failures > failures:
			return model.Errorf(model.ErrUnavailable, "%s", r.Error)
		case !s.isActive(job):
			return model.Errorf(model.ErrBusy, "the job of guest %s no longer runs; see `sauh replication list`", id)
		case running == nil && s.Processes.Get(id) == nil:
			if err := s.checkOfflineSync(job); err != nil {
				return err
			}
		case running == nil:
		case running != woken:
			woken = running
			select {
			case running.retry <- struct{}{}:
			default:
			}
		case r.Synchronous.Status == model.SyncSyncing:
			storage.Progress(ctx, min(running.done.Load(), running.total.Load()), running.total.Load())
		}
	}
	return context.Cause(ctx)
}
