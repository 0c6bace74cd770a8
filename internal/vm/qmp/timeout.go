package qmp

import (
	"context"
	"time"
)

type timeoutKey struct{}

// WithCommandTimeout raises the timeout of each command under ctx from the usual few seconds. It is for long operations
// that should wait for a QEMU blocked on storage I/O rather than start over.
func WithCommandTimeout(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, timeoutKey{}, timeout)
}

// CommandContext returns the context for one command. It ends after usual, unless [WithCommandTimeout] allows more.
func CommandContext(ctx context.Context, usual time.Duration) (context.Context, context.CancelFunc) {
	allowed, _ := ctx.Value(timeoutKey{}).(time.Duration)
	return context.WithTimeout(ctx, max(usual, allowed))
}
