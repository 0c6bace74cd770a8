package ha

import (
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// Leaves is where a guest had better go when it is to leave its node while both run, with the disks that only this node has, if there are any; "" for
// nowhere, and why it stays then. refused maps nodes that would not take it to their reasons.
func (p Picture) Leaves(id model.VMID, refused map[string]string) (node, why string) {
	g := p.guest(id)
	if g.VMID == 0 {
		return "", "no such guest"
	}
	pl := p.d.placing()
	r := pl.request(g, place.Request{})
	r.Exclude = maps.Clone(pl.avoid)
	maps.Copy(r.Exclude, refused)
	r.Exclude[g.Node] = "the guest is leaving that node"
	node, verdicts := pl.planner.Choose(r) // of a guest that is replicated, a node with its copies
	if node == "" && g.Local != "" {       // what is on storages that nodes do not share goes along, and whether the target takes it is asked there
		r.Storages = slices.DeleteFunc(slices.Clone(r.Storages), func(s string) bool {
			return !slices.ContainsFunc(p.d.view.Members, func(m Member) bool { return slices.Contains(m.Storages, s) })
		})
		node, verdicts = pl.planner.Choose(r)
	}
	if node != "" {
		return node, ""
	}
	var reasons []string
	for _, v := range verdicts {
		if v.Node != g.Node {
			reasons = append(reasons, v.Reason)
		}
	}
	return "", strings.Join(reasons, "; ")
}

// Stays is why HA does not move a guest from its node while that runs; "" if it would.
func (p Picture) Stays(id model.VMID) string {
	if g := p.guest(id); g.Local != "" {
		return g.Local
	}
	_, why := p.Leaves(id, nil)
	return why
}
