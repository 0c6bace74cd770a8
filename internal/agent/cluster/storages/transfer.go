package storages

import (
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ReplicaStorages returns this node's storages that can hold replicas.
func (s *Service) ReplicaStorages() (map[string]snapsync.Storage, error) {
	set, err := s.Cached()
	if err != nil {
		return nil, err
	}
	out := map[string]snapsync.Storage{}
	for _, x := range set.All {
		drv, err := set.Driver(x.ID)
		if err != nil {
			continue // not for this node
		}
		if can, ok := drv.(snapsync.Storage); ok && !drv.Features().Shared {
			out[x.ID] = can
		}
	}
	return out, nil
}

// TypeOf describes the type of a storage. It returns the zero value for an unknown storage.
func (s Set) TypeOf(name string) pveconf.StorageType {
	if st := find(s.All, name); st != nil {
		return pveconf.StorageTypeOf(st.Type)
	}
	return pveconf.StorageType{}
}

// SnapshotDisks returns the volumes that only a guest's snapshots or its hibernation refer to: saved memory and former
// disks.
func SnapshotDisks(conf *pveconf.Guest) []pveconf.Disk {
	var out []pveconf.Disk
	for _, volume := range conf.KeptVolumes() {
		out = append(out, pveconf.Disk{Key: volume, Volume: volume})
	}
	return out
}
