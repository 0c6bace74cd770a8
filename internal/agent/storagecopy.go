package agent

import (
	"slices"

	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/core/pveconf"
)

// replicaStorages are those of this node that can have replicas.
func (s *storages) replicaStorages() (map[string]replicate.Storage, error) {
	set, err := s.known()
	if err != nil {
		return nil, err
	}
	out := map[string]replicate.Storage{}
	for _, x := range set.all {
		drv, err := set.driver(x.ID)
		if err != nil {
			continue // it is not for this node
		}
		if can, ok := drv.(replicate.Storage); ok && !drv.Features().Shared {
			out[x.ID] = can
		}
	}
	return out, nil
}

// clears reports that a storage overwrites a volume before it takes what comes.
func (s storageSet) clears(name string) bool {
	return slices.ContainsFunc(s.all, func(x pveconf.Storage) bool { return x.ID == name && x.Type == "lvm" })
}

// streamOf names what the driver of a storage sends to other nodes, and takes from them. All that are directories have the same.
func (s storageSet) streamOf(name string) string {
	i := slices.IndexFunc(s.all, func(x pveconf.Storage) bool { return x.ID == name })
	if i < 0 {
		return "" // whoever opens it says so
	}
	switch typ := s.all[i].Type; typ {
	case "lvm", "lvmthin":
		return "lvm"
	case "zfspool", storageRBD:
		return typ
	}
	return "dir"
}

// keptDisks are the memories and former disks that snapshots and a suspended guest need, as far as they say where these are.
func keptDisks(conf *pveconf.Guest) []pveconf.Disk {
	var out []pveconf.Disk
	for _, volume := range conf.KeptVolumes() {
		out = append(out, pveconf.Disk{Key: volume, Volume: volume})
	}
	return out
}
