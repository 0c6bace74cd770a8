package storage

import "context"

type bandwidthKey struct{}

// WithBandwidth limits the volume copies under ctx to limit bytes per second; 0 means unlimited.
func WithBandwidth(ctx context.Context, limit int64) context.Context {
	return context.WithValue(ctx, bandwidthKey{}, limit)
}

// Bandwidth returns the limit set by [WithBandwidth], or 0.
func Bandwidth(ctx context.Context) int64 {
	limit, _ := ctx.Value(bandwidthKey{}).(int64)
	return limit
}
