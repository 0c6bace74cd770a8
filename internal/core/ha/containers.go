package ha

import (
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// KindContainer is the Kind of a container's resource. That of a VM is "".
const KindContainer = "ct"

// KindOf returns the Kind of a guest's resource.
func KindOf(kind model.GuestKind) string {
	if kind == model.CT {
		return KindContainer
	}
	return ""
}

// GuestKind is the inverse of [KindOf].
func GuestKind(kind string) model.GuestKind {
	if kind == KindContainer {
		return model.CT
	}
	return model.VM
}

// withRuntime adds to the storages that a node must have for a guest that the node must be able to run it.
func withRuntime(g *Guest, storages []string) []string {
	if g.Kind != KindContainer {
		return storages
	}
	return append(slices.Clip(storages), place.Containers)
}

// overlooksContainers reports whether the manager on node m would leave containers unrecovered that this node knows of.
func (d *decision) overlooksContainers(m *node) bool {
	if !m.NoContainers || d.nodes[d.self].NoContainers {
		return false
	}
	for _, r := range d.view.Config {
		if r.Kind == KindContainer {
			return true
		}
	}
	return false
}
