package lxcct

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
)

// Users can set `lock: mounted` too. This node therefore keeps a record of each one that it sets, and removes no other
// on its own.

func (v *Volumes) lockRecord(id model.VMID) string {
	return filepath.Join(v.Containers.Runtime.Paths.MountLocks(), id.String())
}

func (v *Volumes) recordLock(id model.VMID) error {
	if err := os.MkdirAll(filepath.Dir(v.lockRecord(id)), 0o700); err != nil {
		return err
	}
	return sys.WriteFile(v.lockRecord(id), nil)
}

func (v *Volumes) removeLockRecord(id model.VMID) error {
	if err := os.Remove(v.lockRecord(id)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// RecoverMounts detaches and unlocks the containers that were mounted when the agent or the node died. It waits for
// a quorum if there are any.
func (v *Volumes) RecoverMounts(ctx context.Context, log *slog.Logger) {
	entries, _ := os.ReadDir(v.Containers.Runtime.Paths.MountLocks()) // it exists after the first mount
	for _, e := range entries {
		id, err := model.ParseVMID(e.Name())
		if err != nil {
			continue
		}
		for ctx.Err() == nil {
			if err = v.recoverMount(ctx, id, log); !errors.Is(err, model.ErrNoQuorum) {
				break
			}
			state.Sleep(ctx, time.Second)
		}
		if err != nil && !errors.Is(err, model.ErrNotFound) {
			log.Warn("cannot clean up after an interrupted mount; run `sauh ct unmount`", "vmid", id, "err", err)
		}
		v.Tasks.AwaitCache(ctx)
	}
}

func (v *Volumes) recoverMount(ctx context.Context, id model.VMID, log *slog.Logger) error {
	// Other operations soon fail on the lock in the configuration.
	const timeout, pause = 10 * time.Second, 100 * time.Millisecond
	release, err := v.Tasks.Locks.TryLock(id, "cleanup of an interrupted mount")
	for deadline := time.Now().Add(timeout); err != nil && ctx.Err() == nil && time.Now().Before(deadline); {
		state.Sleep(ctx, pause)
		release, err = v.Tasks.Locks.TryLock(id, "cleanup of an interrupted mount")
	}
	if err != nil {
		return err
	}
	defer release()
	if _, err := lxc.Detach(v.Containers.Runtime.Paths.ContainerRoot(id)); err != nil {
		return err
	}
	locked, err := v.unlock(ctx, id)
	if locked && err == nil {
		log.Warn("unlocked a container whose mount was interrupted; recent writes to it may have been lost", "vmid", id)
	}
	return err
}
