package agenttest

import (
	"context"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

// HoldForBackup locks a guest like a backup that runs until it is interrupted, and returns that backup's context.
func (n *Node) HoldForBackup(id model.VMID) context.Context {
	n.T.Helper()
	ctx, unlock, err := n.Member.Tasks.Locks.TryLockInterruptible(context.Background(), id, guest.LockBackup)
	testutil.Must(n.T, err)
	files := n.Member.DiskOps.Files
	lock := func(conf *pveconf.Guest) error { return conf.Set("lock", pveconf.LockBackup) }
	testutil.Must(n.T, files.Edit(ctx, id, "lock", lock))
	n.Sync()
	context.AfterFunc(ctx, func() {
		defer unlock()
		_ = files.Edit(context.Background(), id, "unlock", func(conf *pveconf.Guest) error { // a test may have no quorum
			conf.Delete("lock")
			return nil
		})
	})
	return ctx
}
