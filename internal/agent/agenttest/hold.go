package agenttest

import (
	"context"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// HoldForBackup locks a guest like a backup that runs until it is interrupted, and returns that backup's context.
func (n *Node) HoldForBackup(id model.VMID) context.Context {
	n.T.Helper()
	ctx, unlock, err := n.Member.Tasks.Locks.TryLockInterruptible(context.Background(), id, guest.LockBackup)
	testutil.Must(n.T, err)
	_, err = n.Member.DiskOps.LockForBackup(ctx, id)
	testutil.Must(n.T, err)
	n.Sync()
	context.AfterFunc(ctx, func() {
		defer unlock()
		_ = n.Member.DiskOps.UnlockAfterBackup(context.Background(), id) // a test may have no quorum
	})
	return ctx
}
