package lxcct

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/wait"
)

// mountLocks records the containers on which this node has set `lock: mounted`. Users can set that lock too, and crash
// recovery must not remove theirs.

func (v *Volumes) mountLocks() journal.Journal[string] {
	return journal.Journal[string]{Dir: v.Containers.Runtime.Paths.MountLocks()}
}

// RecoverMounts detaches and unlocks the containers that were mounted when the agent (the per-node daemon) or the node
// died. It waits for a quorum if there are any.
func (v *Volumes) RecoverMounts(ctx context.Context, log *slog.Logger) {
	v.mountLocks().ReplayExisting(ctx, journal.Policy{
		Interval: time.Second, Log: log, Warning: "cannot clean up after an interrupted mount; run `sauh ct unmount`",
	}, func(ctx context.Context, e journal.Entry[string]) error {
		err := v.recoverMount(ctx, e.Guest, log)
		if errors.Is(err, model.ErrNoQuorum) {
			return journal.ErrPostponed
		}
		v.Tasks.AwaitCache(ctx)
		if errors.Is(err, model.ErrNotFound) {
			return nil
		}
		return err
	})
}

func (v *Volumes) recoverMount(ctx context.Context, id model.VMID, log *slog.Logger) error {
	// Another operation may hold the guest's lock, but only briefly: it fails on the lock in the configuration.
	const timeout, pause = 10 * time.Second, 100 * time.Millisecond
	var release func()
	var err error
	wait.Retry(ctx, timeout, pause, func() bool {
		release, err = v.Tasks.Locks.TryLock(id, "cleanup of an interrupted mount")
		return err != nil
	})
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
