package provision

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// recoverInterval is how often records are looked for, and maxRecoverPause the longest pause between attempts at one.
const (
	recoverInterval = 2 * time.Second
	maxRecoverPause = time.Minute
)

// RecoverInterrupted completes this node's interrupted destroy tasks, and deletes the volumes of its interrupted
// creations, until ctx is done.
func (o *Provisioner) RecoverInterrupted(ctx context.Context) {
	c := o.Creator
	retries := state.Retries{First: recoverInterval, Max: maxRecoverPause}
	each := func(dir string, attempt func(context.Context, model.VMID) error) {
		records, _ := os.ReadDir(dir) // it exists after the first record
		for _, record := range records {
			id, err := model.ParseVMID(record.Name())
			if err != nil || !o.Quorate() || o.Tasks.Locks.IsHeld(id) {
				continue
			}
			path := recordPath(dir, id)
			retries.Try(path, func() bool {
				if err := attempt(ctx, id); err != nil {
					c.Log.Warn("cannot recover from an interrupted task yet", "record", path, "err", err)
				}
				_, err := os.Stat(path)
				return err != nil
			})
		}
	}
	for ; ctx.Err() == nil; state.Sleep(ctx, recoverInterval) {
		each(c.DestroyDir, o.resumeDestroy)
		each(c.NewVolumesDir, o.recoverNewVolumes)
	}
}

func recordPath(dir string, id model.VMID) string { return filepath.Join(dir, id.String()) }

func dropRecord(dir string, id model.VMID) error { return sys.RemoveFile(recordPath(dir, id)) }
