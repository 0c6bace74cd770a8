package pveconf

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// HostAccess names a setting, current or pending, that lets a container write to something other than its volumes.
// Freezing the container does not stop such writes, so HA must not recover it. It is "" for all other guests.
func (g *Guest) HostAccess() string {
	if g.Kind() != model.CT {
		return ""
	}
	why := hostAccess(g.Container())
	if next, err := g.Pending(); why == "" && err == nil {
		why = hostAccess(next.Set.Container())
	}
	return why
}

func hostAccess(c Container) string {
	ties := func(m Mount) bool { return m.Bind() && !(m.Shared && m.ReadOnly) }
	if i := slices.IndexFunc(c.Mounts, ties); i >= 0 {
		return c.Mounts[i].Key + " mounts the node's path " + c.Mounts[i].Volume
	}
	if len(c.Devices) > 0 {
		return c.Devices[0].Key + " is the node's device " + c.Devices[0].Path
	}
	if len(c.Features.Mount) > 0 {
		return "the feature mount=" + strings.Join(c.Features.Mount, ";") + " lets it mount file systems itself"
	}
	harmless := []string{
		"lxc.init.", "lxc.signal.", "lxc.environment", "lxc.prlimit.", "lxc.sysctl.", "lxc.uts.name", "lxc.idmap",
		"lxc.cap.drop", "lxc.log.",
	}
	for _, raw := range c.Raw {
		if !slices.ContainsFunc(harmless, func(prefix string) bool { return strings.HasPrefix(raw.Key, prefix) }) {
			return "the raw key " + raw.Key + " can give it access to the node"
		}
	}
	return ""
}
