package backups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// pruneTries is how often a prune starts again because another user deleted or protected one of its backups.
const pruneTries = 3

// Retention returns the rules in text, or the storage's if text is "". set is false if there are none.
func (c *Catalog) Retention(storage, text string) (r vzdump.Retention, set bool, err error) {
	if text != "" {
		r, err = vzdump.ParseRetention(text)
		return r, true, err
	}
	st, err := c.Storages.BackupStorage(storage)
	if err != nil {
		return r, false, err
	}
	text, set = st.Section.Get("prune-backups")
	if r, err = vzdump.ParseRetention(text); err != nil {
		err = fmt.Errorf("correct the setting with `sauh storage set %s --prune-backups`: %w", storage, err)
	}
	return r, set, err
}

// PruneAfter prunes the older backups of the guest to which the new backup, created, belongs. It never deletes the new
// backup, nor those with a later time, which a wrong clock or time zone can cause.
func (c *Catalog) PruneAfter(
	ctx context.Context, location backup.Location, r vzdump.Retention, created backup.Info, logf func(string, ...any),
) error {
	if r.KeepsAll() {
		return nil
	}
	later := map[string]bool{}
	err := c.prune(ctx, location, r, created, func(b backup.Info) bool {
		same := b.Type == created.Type && b.VMID == created.VMID && b.Identity == created.Identity
		if same && b.Name != created.Name && b.Time.After(created.Time) {
			later[b.Name] = true
		}
		return same && !later[b.Name]
	}, logf)
	if len(later) > 0 {
		logf("WARN: %d backup(s) are dated after the new one and were not pruned; check the clocks and time zones",
			len(later))
	}
	return err
}

// prune deletes the selected backups that r does not keep, except created, which is the new backup or zero.
func (c *Catalog) prune(
	ctx context.Context, location backup.Location, r vzdump.Retention, created backup.Info,
	selects func(backup.Info) bool,
	logf func(string, ...any),
) error {
	logf("prune backups with retention: %s", r)
	for try := 1; ; try++ {
		all, err := c.listAt(ctx, location)
		if err != nil {
			return err
		}
		if all = c.withAssignments(location.Storage, all); created.VMID != 0 {
			all = slices.DeleteFunc(all, func(b backup.Info) bool { return b.VMID != created.VMID })
		}
		if err := c.adopt(ctx, location, all); err != nil {
			logf("NOTE: keeping older backups that cannot be assigned to a guest: %v", err)
		}
		var names []string
		for _, b := range api.MarkBackups(all, r, selects, time.Local) {
			if b.Mark == vzdump.Remove && b.Name != created.Name {
				names = append(names, b.Name)
			}
		}
		if len(names) > 0 {
			err = c.delete(ctx, location, names, logf)
		}
		if err == nil {
			logf("pruned %d backup(s) not covered by the retention", len(names))
		}
		if try == pruneTries || !errors.Is(err, model.ErrNotFound) && !errors.Is(err, model.ErrBusy) {
			return err
		}
	}
}

func (c *Catalog) delete(
	ctx context.Context, location backup.Location, names []string, logf func(string, ...any),
) error {
	for _, name := range names {
		logf("removing backup '%s:%s'", location.Storage, name)
	}
	c.requestMaintenance(ctx, location.Storage)
	defer c.Changed(location.Storage)
	ctx = backup.WithLog(ctx, logf)
	return explainTimeout(ctx, location.Storage, c.Engine().Delete(ctx, location, names...))
}

// requestedRetention returns the retention for a user's prune request. It is an error if none is configured.
func (c *Catalog) requestedRetention(req api.PruneRequest) (vzdump.Retention, error) {
	if _, err := c.Storages.BackupStorage(req.Storage); err != nil {
		return vzdump.Retention{}, err
	}
	r, set, err := c.Retention(req.Storage, req.Retention)
	if err == nil && !set {
		err = model.Errorf(model.ErrInvalid, "no prune-backups options configured for storage '%s'; "+
			"specify a retention, or run `sauh storage set %[1]s --prune-backups keep-last=3`", req.Storage)
	}
	return r, err
}

// selection returns the filter req.Selects. If the request names an existing guest, the filter also excludes the
// backups of destroyed guests that had the same VMID.
func (c *Catalog) selection(req api.PruneRequest) func(backup.Info) bool {
	_, exists := state.OwnerIn(c.Cache.Snapshot(), req.VMID)
	return func(b backup.Info) bool { return (!exists || b.Relation != backup.Former) && req.Selects(b) }
}

// PlanPrune implements api.BackupCatalog.
func (c *Catalog) PlanPrune(ctx context.Context, req api.PruneRequest) ([]api.MarkedBackup, error) {
	r, err := c.requestedRetention(req)
	if err != nil {
		return nil, err
	}
	all, err := c.List(ctx, req.Storage)
	if err != nil {
		return nil, err
	}
	location, err := c.Locate(ctx, req.Storage)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(b backup.Info) bool { return req.VMID != 0 && b.VMID != req.VMID })
	// A real prune keeps the backups that it cannot assign to a guest, but it has more time to assign them than this
	// request. So after a timeout, the preview could be wrong.
	if err := c.adopt(ctx, location, all); err != nil && ctx.Err() != nil {
		return nil, storage.Unreachablef("node %s is still assigning the older backups on storage %s to their "+
			"guests; retry",
			c.Node, req.Storage)
	}
	return api.MarkBackups(all, r, c.selection(req), time.Local), nil
}

// StartPrune implements api.BackupCatalog.
func (c *Catalog) StartPrune(ctx context.Context, req api.PruneRequest) (string, error) {
	r, err := c.requestedRetention(req)
	if err != nil {
		return "", err
	}
	id, selects := taskID(req.Storage, req.VMID), c.selection(req)
	return c.Tasks.Start(ctx, "prunebackups", id, func(ctx context.Context, t *task.Task) error {
		location, err := c.Locate(ctx, req.Storage)
		if err != nil {
			return err
		}
		return c.prune(ctx, location, r, backup.Info{}, selects, t.Logf)
	})
}
