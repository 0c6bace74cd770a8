package agent

import (
	"context"
	"errors"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/lifecycle"
	"sauh.dev/sauh/internal/agent/lxcct"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (m *Member) containerDisks() lxcct.Disks {
	return lxcct.Disks{Runtime: m.Containers.Runtime, Storages: m.Storages, Processes: m.Processes}
}

// startMigrated starts a container after a restart migration, unless HA was told to stop it meanwhile.
func (m *Member) startMigrated(ctx context.Context, id model.VMID, logf guest.Logf) error {
	requested, managed := m.Resources.States()[id]
	err := m.Starter.Start(ctx, lifecycle.Request{ID: id, HAOnly: managed && requested != pveconf.HAIgnored, Log: logf})
	if errors.Is(err, lifecycle.ErrNotWanted) {
		logf("CT %s stays stopped because its requested HA state is no longer started", id)
		return nil
	}
	return err
}
