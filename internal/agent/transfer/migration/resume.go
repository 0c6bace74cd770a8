package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
)

// restartState is the state file with which a restarted agent (the per-node daemon) finishes a container's restart
// migration, which shuts it down and starts it on the target. It does not survive a reboot.
type restartState struct {
	Target string `json:"target"`
	// PID identifies the run of the container that was being migrated.
	PID int `json:"pid"`
	// Down is set before the shutdown: from then on the container must be started again.
	Down    bool          `json:"down"`
	Timeout time.Duration `json:"timeout"`
}

func (m *Shared) restarts() journal.Journal[restartState] {
	return journal.Journal[restartState]{Dir: m.Dir, Suffix: ".restart"}
}

func (m *Shared) saveRestart(id model.VMID, n restartState) error {
	if err := m.restarts().Of(id).Put(n); err != nil {
		return fmt.Errorf("save migration state of guest %s: %w", id, err)
	}
	return nil
}

// errUndecided means that it is not known yet which node may start the container.
var errUndecided = errors.New("the container is started when the cluster has decided which node owns it")

// resume ends a restart migration, successful or not: if the container was shut down, it starts it on the node that
// owns it, and returns that node. The state file is kept only with errUndecided, or if ctx has ended. The caller holds
// the guest's lock.
func (d *Source) resume(ctx context.Context, id model.VMID, n restartState, logf guest.Logf) (node string, err error) {
	defer func() {
		if !errors.Is(err, errUndecided) && ctx.Err() == nil {
			err = errors.Join(err, d.restarts().Of(id).Delete())
		}
	}()
	if err := d.Processes.Unknown(id); err != nil {
		return "", fmt.Errorf("%w: %w", errUndecided, err)
	}
	if c := d.container(id); c != nil && c.PID() == n.PID {
		if err := releaseContainer(ctx, c, n); err != nil {
			return "", err
		}
	}
	if !n.Down {
		return d.Node, nil
	}
	o, err := guest.ReadOwnership(ctx, d.Store, d.Storages, id, d.Node)
	switch {
	case errors.Is(err, model.ErrNotFound):
		return n.Target, d.startOnTarget(ctx, id, n.Target, logf)
	case err != nil:
		return "", fmt.Errorf("%w: %w", errUndecided, err)
	case o.Intent.Revision != 0:
		return "", errUndecided
	}
	logf("the migration did not complete; starting CT %s on %s again", id, d.Node)
	if err := d.startHere(ctx, id, logf); err != nil {
		return d.Node, fmt.Errorf("CT %s stays on %s but did not start: %w", id, d.Node, err)
	}
	return d.Node, nil
}

// releaseContainer stops tracking the writes of a container that keeps running, or completes its shutdown if that has
// begun.
func releaseContainer(ctx context.Context, c disks.Container, n restartState) error {
	if n.Down {
		haltErr := c.Halt(ctx, n.Timeout)
		if err := c.End(ctx); err != nil {
			return errors.Join(haltErr, err)
		}
		return nil
	}
	var errs []error
	for _, v := range c.Volumes() {
		errs = append(errs, c.Copier(v.Key).End(ctx))
	}
	return errors.Join(errs...)
}

// startHere calls Start, unless HA or a user has started the guest already.
func (m *Shared) startHere(ctx context.Context, id model.VMID, logf guest.Logf) error {
	if m.Processes.Get(id) != nil {
		return nil
	}
	return m.Start(ctx, id, logf)
}

// startLimit bounds a start on the target, which includes its hookscript.
const startLimit = 10 * time.Minute

func (d *Source) startOnTarget(ctx context.Context, id model.VMID, target string, logf guest.Logf) error {
	logf("starting CT %s on %s", id, target)
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	lines, err := d.Peers.Call[[]string](ctx, target, startPath, id)
	for _, line := range lines {
		logf("%s", line)
	}
	if err != nil {
		return fmt.Errorf("CT %s was migrated to %s but did not start there: %w; start it with `sauh ct start %[1]s`",
			id, target, err)
	}
	return nil
}

// ResumeRestarts finishes the restart migrations that an agent restart or a loss of quorum has interrupted, until ctx
// ends.
func (d *Source) ResumeRestarts(ctx context.Context, log *slog.Logger) {
	var wg sync.WaitGroup
	defer wg.Wait()
	start := func(ctx context.Context, e journal.Entry[restartState]) error {
		id := e.Guest
		if d.Tasks.Locks.IsHeld(id) || d.hasMigrationRecord(id) {
			return journal.ErrPostponed
		}
		unlock, err := d.Tasks.Locks.TryLock(id, guest.LockInterrupted)
		if err != nil {
			return journal.ErrPostponed
		}
		wg.Go(func() { // a shutdown or a start takes long, and other containers are down too
			defer unlock()
			if err := d.resumeSaved(ctx, e, guest.LogTo(log, id)); err != nil {
				log.Warn("cannot finish an interrupted restart migration", "vmid", id, "err", err)
			}
		})
		return nil
	}
	journal.Replay(ctx, journal.Policy{Interval: recoverInterval}, func() []journal.Job {
		return d.restarts().Jobs(start)
	})
}

// hasMigrationRecord reports whether a guest has a migration record (model.Intent). [Target.ResolveInterrupted] needs
// the guest's lock to delete it.
func (d *Source) hasMigrationRecord(id model.VMID) bool {
	_, ok := d.Cache.Snapshot().Get(model.IntentPrefix + id.String())
	return ok
}

func (d *Source) resumeSaved(ctx context.Context, e journal.Entry[restartState], logf guest.Logf) error {
	n, found, err := e.Get()
	if !found { // the migration's task has just ended, or the state file is unreadable
		return errors.Join(err, e.Delete())
	}
	_, err = d.resume(ctx, e.Guest, n, logf)
	return err
}
