package state

import (
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// StartChecksIn returns, by node, the results of the guest start checks that each node has published in its current
// boot.
func StartChecksIn(s storecache.Snapshot) map[string]ha.StartChecks {
	// a record that cannot be decoded excludes no guest from its node
	records, _ := storecache.List[ha.StartChecks](s, model.HAStartablePrefix)
	out := map[string]ha.StartChecks{}
	for node, r := range records {
		if live, _ := storecache.Get[model.Live](s, model.LivePrefix+node); live.Value.BootID == r.Value.BootID {
			out[node] = r.Value
		}
	}
	return out
}
