package storages

import (
	"bytes"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/storage"
)

// orphanUsing is UserOf for orphaned guests, whose node was removed from the cluster. It covers local volumes on every
// node, because any node may hold the disks or the replicas that a restore needs.
func (s *Service) orphanUsing(volid string) string {
	for _, o := range state.OrphansIn(s.Cache.Snapshot()) {
		if bytes.Contains(o.Raw, []byte(storage.BaseName(volid))) &&
			(o.Err != nil || pending.UsedBy(o.Config, volid) != "") {
			return fmt.Sprintf("a volume of the orphaned guest %s (see `sauh vm orphan --help`)", o.ID)
		}
	}
	return ""
}

// checkNoOrphanOn refuses a storage that holds a volume of an orphaned guest.
func (s *Service) checkNoOrphanOn(name string) error {
	for _, o := range state.OrphansIn(s.Cache.Snapshot()) {
		for _, volume := range append(pending.Volumes(o.Config), o.Config.KeptVolumes()...) {
			if st, _ := state.VolumeStorage(volume); st == name {
				return model.Errorf(model.ErrBusy, "storage '%s' holds volume %s; %v",
					name, volume, model.OrphanedError(o.ID))
			}
		}
	}
	return nil
}
