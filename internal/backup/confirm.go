package backup

import "context"

type confirmKey struct{}

// WithConfirm makes [Confirm] call confirm.
func WithConfirm(ctx context.Context, confirm func(context.Context) error) context.Context {
	return context.WithValue(ctx, confirmKey{}, confirm)
}

// Confirm checks with the caller of the backup that the source stayed consistent while it was read. A target calls it
// after its last read, and commits the backup only if the result is nil.
func Confirm(ctx context.Context) error {
	if confirm, ok := ctx.Value(confirmKey{}).(func(context.Context) error); ok && ctx.Err() == nil {
		return confirm(ctx)
	}
	return context.Cause(ctx)
}
