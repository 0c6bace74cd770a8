package state

import (
	"sauh.dev/sauh/internal/agent/node/mirror"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// RehearsalsIn returns, by node, the rehearsals that each node has published in its current boot.
func RehearsalsIn(s mirror.Snapshot) map[string]ha.Rehearsals {
	records, _ := mirror.List[ha.Rehearsals](s, model.HAStartablePrefix) // a damaged one refuses no guest
	out := map[string]ha.Rehearsals{}
	for node, r := range records {
		if live, _ := mirror.Get[model.Live](s, model.LivePrefix+node); live.Value.BootID == r.Value.BootID {
			out[node] = r.Value
		}
	}
	return out
}
