package state

import (
	"cmp"
	"encoding/json"
	"slices"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Orphan is a guest whose node was removed from the cluster, with its parsed configuration. Guest.Node is its last
// owner, and Guest.Revision is that of the record.
type Orphan struct {
	Guest
	Record model.Orphan
}

// ParseOrphan reads the record of an orphaned guest. A configuration that cannot be parsed is reported in Err.
func ParseOrphan(record []byte) (o Orphan, err error) {
	if err := json.Unmarshal(record, &o.Record); err != nil {
		return o, err
	}
	o.ID, o.Node, o.Raw = o.Record.VMID, o.Record.Node, o.Record.Config
	if o.Config, o.Err = pveconf.ParseKind(o.Record.Kind, o.Raw); o.Err != nil {
		o.Config = pveconf.NewGuest(o.Record.Kind)
	}
	return o, nil
}

// OrphansIn returns the orphaned guests by ID. A record that cannot be decoded is logged and omitted.
func OrphansIn(s storecache.Snapshot) []Orphan {
	var out []Orphan
	for kv := range s.All(model.OrphanPrefix) {
		if rec, err := storecache.Decode(s, kv.Key, ParseOrphan); err == nil {
			rec.Value.Revision = rec.Revision
			out = append(out, rec.Value)
		}
	}
	slices.SortFunc(out, func(a, b Orphan) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// missingGuest is the error for an ID that no node owns.
func missingGuest(s storecache.Snapshot, id model.VMID) error {
	if _, orphaned := s.Get(model.OrphanKey(id)); orphaned {
		return model.OrphanedError(id)
	}
	return NoGuest(id)
}
