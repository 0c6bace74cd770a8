package qmp

import (
	"context"
	"time"
)

type timeoutKey struct{}

// WithCommandTimeout gives each command below ctx that much time, instead of the few seconds that are usual. It is for
// long work that should rather wait for a QEMU that is blocked on its storage than start over.
func WithCommandTimeout(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, timeoutKey{}, timeout)
}

// CommandContext returns the context for one command. It ends after usual, unless [WithCommandTimeout] allows more.
func CommandContext(ctx context.Context, usual time.Duration) (context.Context, context.CancelFunc) {
	allowed, _ := ctx.Value(timeoutKey{}).(time.Duration)
	return context.WithTimeout(ctx, max(usual, allowed))
}
