package disks

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// This file has helpers for operations whose duration grows with the size of a disk.

// copyContext returns the context for a copy of a running guest's data. It ends only after a stall, and its QMP
// commands wait just as long, because QEMU does not respond while it flushes or drains a slow disk.
func copyContext(ctx context.Context) (context.Context, func()) {
	return storage.WithStallTimeout(qmp.WithCommandTimeout(ctx, storage.StallTimeout), storage.StallTimeout)
}

// runToCompletion runs f until it returns or stalls. If ctx ends meanwhile, it only logs that the operation, named by
// what, cannot be cancelled.
func runToCompletion(ctx context.Context, what string, logf Logf, f func(context.Context) error) error {
	logged := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(logged)
		logf("%s cannot be cancelled once it has begun; waiting for it to finish", what)
	})
	defer func() {
		if !stop() {
			<-logged
		}
	}()
	return storage.RunWithStallTimeout(context.WithoutCancel(ctx), f)
}

// runStep is like runToCompletion, for one step of an operation that can be cancelled between its steps. It does not
// begin the step if ctx has ended.
func runStep(ctx context.Context, logf Logf, f func(context.Context) error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return runToCompletion(ctx, "this step", logf, f)
}

// writeCommitLock writes the `lock` value that commits the guest to an operation, unless ctx has ended: from then on,
// Reconcile completes the operation if it is interrupted. The write itself cannot be cancelled, because it could still
// succeed, and the operation would then run although its task was cancelled.
func (s *Service) writeCommitLock(ctx context.Context, id model.VMID, what string, f func(*pveconf.Guest) error) error {
	if ctx.Err() != nil {
		return fmt.Errorf("%s: %w; no disk was changed", what, context.Cause(ctx))
	}
	return s.Files.Edit(context.WithoutCancel(ctx), id, what, f)
}

// syncImage makes what has been written to an image durable, unless only QEMU can open it.
func syncImage(ctx context.Context, path string) error {
	if !filepath.IsAbs(path) {
		return nil
	}
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
		_, err := storage.CallOrAbandon(ctx, func() (bool, error) { return true, storage.SyncFile(ctx, path) },
			func(error) error { return context.Cause(ctx) })
		return err
	})
}

// awaitQuorum is called between a long copy and the configuration change that commits it, so that a short loss of
// quorum does not discard the copy.
func (s *Service) awaitQuorum(ctx context.Context, id model.VMID) error {
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error {
		for {
			if _, err := s.Files.Read(ctx, id); !errors.Is(err, model.ErrNoQuorum) || !wait.Sleep(ctx, time.Second) {
				return err
			}
		}
	})
}
