package configfiles

import (
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// danglingReferences lists the names in a file that refer to nothing, such as the nodes of the cluster that it was
// copied from. Syntax errors are reported elsewhere.
func (c *Service) danglingReferences(file string, data []byte) (out []pveconf.Loss) {
	switch model.ConfigPrefix + file {
	case state.StorageCfgKey:
		all, _ := pveconf.ParseStorages(data)
		for _, s := range all {
			out = append(out, c.unknownNodes(s.Type+" "+s.ID, s.Nodes)...)
		}
	case state.HAGroupsKey:
		groups, _ := pveconf.ParseHAGroups(data)
		for _, g := range groups {
			var names []string
			for _, n := range g.Nodes {
				names = append(names, n.Name)
			}
			out = append(out, c.unknownNodes("group "+g.ID, names)...)
		}
	case state.HAResourcesKey:
		kv, _ := c.Cache.Snapshot().Get(state.HAGroupsKey)
		groups, _ := pveconf.ParseHAGroups(kv.Value)
		resources, _ := pveconf.ParseHAResources(data)
		for _, r := range resources {
			if r.Group != "" && !slices.ContainsFunc(groups, func(g pveconf.HAGroup) bool { return g.ID == r.Group }) {
				out = append(out, pveconf.Loss{
					What: r.SID() + ": group " + r.Group, Why: "ha/groups.cfg has no such group",
				})
			}
		}
	}
	return out
}

func (c *Service) unknownNodes(section string, names []string) []pveconf.Loss {
	members := state.Roster{Cache: c.Cache}.Nodes()
	unknown := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return slices.ContainsFunc(members, func(n model.Node) bool { return n.Name == name })
	})
	if len(unknown) == 0 {
		return nil
	}
	why := "the cluster has no such node"
	if len(unknown) == len(names) {
		why += ", so no node is left; list this cluster's nodes"
	}
	return []pveconf.Loss{{What: fmt.Sprintf("%s: nodes %s", section, strings.Join(unknown, ",")), Why: why}}
}
