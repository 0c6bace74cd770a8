package qemumigrate

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// Announce writes the intent to move a guest that does not run, and returns its revision. While it is there nobody starts or moves the guest; whoever
// moves the file deletes it in the same transaction. Errors as Source; after one the intent may be there all the same, and an agent that sees it without
// a task takes it back.
func (d Deps) Announce(ctx context.Context, r Request) (revision int64, err error) {
	_, revision, _, err = d.writeIntent(ctx, r)
	return revision, err
}

// Withdraw takes back what Announce wrote. A conflict means that the guest moved, or that somebody else was faster.
func (d Deps) Withdraw(ctx context.Context, id model.VMID, revision int64) error {
	return d.release(ctx, id, revision)
}
