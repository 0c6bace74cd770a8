package storages

import (
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/pveconf"
)

// In returns the storages from the last valid storage.cfg in a snapshot, which need not come from this node's store.
func (s *Service) In(snap storecache.Snapshot) (Set, error) {
	r, err := state.Effective(snap, state.StorageCfgKey, pveconf.ParseStorages)
	return Set{Node: s.Node, All: r.Value, local: &s.local}, err
}
