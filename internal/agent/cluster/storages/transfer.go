package storages

import (
	"slices"

	"sauh.dev/sauh/internal/agent/protocol/replicate"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ReplicaStorages are those of this node that can have replicas.
func (s *Service) ReplicaStorages() (map[string]replicate.Storage, error) {
	set, err := s.Cached()
	if err != nil {
		return nil, err
	}
	out := map[string]replicate.Storage{}
	for _, x := range set.All {
		drv, err := set.Driver(x.ID)
		if err != nil {
			continue // it is not for this node
		}
		if can, ok := drv.(replicate.Storage); ok && !drv.Features().Shared {
			out[x.ID] = can
		}
	}
	return out, nil
}

// Wipes reports that a storage overwrites a volume before it takes what comes.
func (s Set) Wipes(name string) bool {
	return slices.ContainsFunc(s.All, func(x pveconf.Storage) bool { return x.ID == name && x.Type == "lvm" })
}

// StreamOf names what the driver of a storage sends to other nodes, and takes from them. All that are directories have the same.
func (s Set) StreamOf(name string) string {
	i := slices.IndexFunc(s.All, func(x pveconf.Storage) bool { return x.ID == name })
	if i < 0 {
		return "" // whoever opens it says so
	}
	switch typ := s.All[i].Type; typ {
	case "lvm", "lvmthin":
		return "lvm"
	case "zfspool", TypeRBD:
		return typ
	}
	return "dir"
}

// SnapshotDisks are the memories and former disks that snapshots and a suspended guest need, as far as they say where these are.
func SnapshotDisks(conf *pveconf.Guest) []pveconf.Disk {
	var out []pveconf.Disk
	for _, volume := range conf.KeptVolumes() {
		out = append(out, pveconf.Disk{Key: volume, Volume: volume})
	}
	return out
}
