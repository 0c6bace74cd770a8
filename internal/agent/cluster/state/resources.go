package state

import (
	"slices"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// WithoutStaleResources leaves out the HA resources of type ct whose ID belongs to a VM. Earlier releases kept and
// ignored them.
func WithoutStaleResources(s storecache.Snapshot, all []pveconf.HAResource) []pveconf.HAResource {
	stale := func(r pveconf.HAResource) bool {
		if r.Kind() != model.CT {
			return false
		}
		// The record of the node that runs an HA-managed guest is only a hint at the owner, which saves searching all
		// nodes.
		protected, _ := storecache.Get[model.Protected](s, model.ProtectedPrefix+r.ID)
		g, found := GuestOn(s, protected.Value.Node, r.VMID)
		if !found {
			g, found = OwnerIn(s, r.VMID)
		}
		return found && g.Kind() != model.CT
	}
	if !slices.ContainsFunc(all, stale) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), stale)
}
