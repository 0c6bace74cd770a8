package replicasetup

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// diskMove moves a guest's disks from shared storages to a local one. It does nothing unless prepare was called.
type diskMove struct {
	*Service
	id    model.VMID
	to    string
	disks []pveconf.Disk
	// plannedConfig is the guest's configuration after the move, except for the names of the new volumes.
	plannedConfig *pveconf.Guest
	unlock        func()
}

// prepare checks the move, and locks the guest.
func (m *diskMove) prepare(ctx context.Context, r api.ReplicationSetup) error {
	drv, err := m.Storages.Responding(ctx, r.MoveTo)
	if err != nil {
		return err
	}
	if drv.Features().Shared {
		return model.Invalidf("move-to", "storage %s is shared and needs no replication; choose a local storage",
			r.MoveTo)
	}
	if r.Values["max-loss"] == "0" && m.HA.IsManaged(m.id) {
		return model.Invalidf("max-loss", "guest %s is an HA resource, and HA would never use the replicas of this "+
			"job; omit max-loss, or use a value above 0", m.id)
	}
	m.to, m.plannedConfig = r.MoveTo, m.plannedConfig.Clone()
	for i, d := range m.plannedConfig.Disks() {
		from, _ := state.VolumeStorage(d.Volume)
		if !m.Storages.Shared(from) || d.CDROM || d.CloudInit() || d.NoReplicate || d.Shared {
			continue
		}
		if err := m.Disks.CheckMove(ctx, m.id, disks.MoveRequest{Disk: d.Key, Storage: m.to}); err != nil {
			return err
		}
		value, _ := m.plannedConfig.Get(d.Key)
		moved := strings.Replace(value, d.Volume, fmt.Sprintf("%s:vm-%s-disk-%d", m.to, m.id, i), 1)
		if err := m.plannedConfig.Set(d.Key, moved); err != nil {
			return err
		}
		m.disks = append(m.disks, d)
	}
	if len(m.disks) == 0 {
		return nil
	}
	unlock, err := m.Tasks.Locks.TryLock(m.id, "move of its disks")
	if err == nil {
		m.unlock = unlock
	}
	return err
}

// run moves the disks, and unlocks the guest.
func (m *diskMove) run(ctx context.Context, logf guest.Logf) error {
	defer m.unlock()
	defer m.Tasks.AwaitCache(context.WithoutCancel(ctx))
	for _, d := range m.disks {
		from, _ := state.VolumeStorage(d.Volume)
		limit, err := m.Storages.Bandwidth(pveconf.TransferMove, pveconf.BandwidthRequest{}, from, m.to)
		if err == nil {
			err = m.Disks.Move(storage.WithBandwidth(ctx, limit), m.id, disks.MoveRequest{Disk: d.Key, Storage: m.to},
				logf)
		}
		if err != nil {
			return fmt.Errorf("move %s to storage %s: %w", d.Key, m.to, err)
		}
		logf("NOTE: %s is now on storage %s; its old volume %s is kept as an unused disk", d.Key, m.to, d.Volume)
	}
	return nil
}

// afterFailedMove removes a job that was created for the move if it has nothing to replicate.
func (s *Service) afterFailedMove(ctx context.Context, job pveconf.Replication, created bool, cause error) error {
	if !created || !s.Jobs.HasNoDisks(job) {
		return fmt.Errorf("%w; job %s replicates the disks that are local, and the same request moves the others",
			cause, job.ID)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), setupTimeout)
	defer cancel()
	defer s.Tasks.AwaitCache(ctx)
	return errors.Join(cause, s.Jobs.RemoveReplication(ctx, job.ID, false, true))
}
