package storages

import (
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Bandwidth returns the limit of a transfer between the named storages in bytes per second, or 0 for none.
func (s *Service) Bandwidth(t pveconf.Transfer, r pveconf.BandwidthRequest, names ...string) (int64, error) {
	dc, _, err := state.DecodeConfig(s.Cache.Snapshot(), state.DatacenterKey, pveconf.ParseDatacenter)
	if err != nil {
		return 0, err
	}
	set, err := s.Cached()
	if err != nil {
		return 0, err
	}
	involved := slices.DeleteFunc(slices.Clone(set.All), func(st pveconf.Storage) bool {
		return !slices.Contains(names, st.ID)
	})
	return r.Limit(t, dc.BandwidthKiB(t), involved...), nil
}
