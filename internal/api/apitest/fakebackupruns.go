package apitest

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// backupRunsRole records the runs that are requested.
type backupRunsRole struct{ f *Fake }

func (r backupRunsRole) SelectBackups(ctx context.Context, s vzdump.Selection) ([]model.VMID, error) {
	guests, err := guestsRole(r).List(ctx)
	if err != nil {
		return nil, err
	}
	var all, local []model.VMID
	for _, g := range guests {
		if all = append(all, g.VMID); g.Node == r.f.Cluster.Local {
			local = append(local, g.VMID)
		}
	}
	selected, missing := s.Select(all, nil)
	if len(missing) > 0 && len(s.VMIDs) == 1 {
		return nil, model.Errorf(model.ErrNotFound, "guest %s does not exist", missing[0])
	}
	selected = slices.DeleteFunc(selected, func(id model.VMID) bool { return !slices.Contains(local, id) })
	return slices.Sorted(slices.Values(append(selected, missing...))), nil
}

func (r backupRunsRole) Run(ctx context.Context, o vzdump.Options) (string, error) {
	err := r.f.call("BackupRuns.Run", "%v storage=%s mode=%s compress=%s prune=%s", o.VMIDs, o.Storage, o.Mode,
		o.Compression, o.Prune)
	if err != nil {
		return "", err
	}
	return r.f.task(ctx, "vzdump", 0, false), nil
}
