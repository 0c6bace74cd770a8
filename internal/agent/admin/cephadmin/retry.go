package cephadmin

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	// setupAttempts is how often a step of the setup is tried while Ceph does not answer. New daemons compete with the
	// commands for the CPU.
	setupAttempts = 6
	setupPause    = time.Second
)

// retryUnresponsive runs an idempotent step, and repeats it while Ceph does not respond. Other errors are returned at
// once.
func retryUnresponsive(ctx context.Context, logf func(string, ...any), step func() error) error {
	for attempt := 1; ; attempt++ {
		err := step()
		if !errors.Is(err, ceph.ErrUnresponsive) && !errors.Is(err, storage.ErrUnreachable) || ctx.Err() != nil {
			return err
		}
		if attempt == setupAttempts {
			return fmt.Errorf("%w (tried %d times)", err, attempt)
		}
		logf("%v; retrying", err)
		wait.Sleep(ctx, setupPause)
	}
}
