package rest

import (
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// guestKind returns the kind of guest that a path is about and the index of the segment that names it, or "" and -1.
func guestKind(path []string) (model.GuestKind, int) {
	i := slices.Index(path, "nodes") + 2
	if i >= 2 && i < len(path) {
		for _, kind := range model.GuestKinds() {
			if path[i] == kind.Type() {
				return kind, i
			}
		}
	}
	return "", -1
}

// ForContainers returns a route below /nodes/{node}/qemu as the same route below /nodes/{node}/lxc, with additional
// parameters. Its handler learns the kind from [Call.Kind].
func ForContainers(rt Route, more ...Param) Route {
	_, i := guestKind(rt.segments)
	rt.segments = slices.Clone(rt.segments)
	rt.segments[i] = model.CT.Type()
	rt.Params.Params = slices.Concat(rt.Params.Params, more)
	if rt.Params.guestKeys != "" {
		rt.Params.guestKeys = model.CT
	}
	return rt
}

// ForBothKinds returns routes of virtual machines, followed by the same routes for containers.
func ForBothKinds(routes ...Route) []Route {
	out := slices.Clone(routes)
	for _, rt := range routes {
		out = append(out, ForContainers(rt))
	}
	return out
}
