package state

import (
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// NetworksOf returns the bridges that a node must have to start a guest. A hook script may create a plain bridge, so a
// guest with one needs only its VNets. Pending changes do not count, because HA starts the guest without them.
func NetworksOf(s storecache.Snapshot, conf *pveconf.Guest) (bridges []string) {
	for _, nic := range conf.Nets() {
		if nic.Bridge == "" || slices.Contains(bridges, nic.Bridge) {
			continue
		}
		if conf.HookScript() == "" || isVNet(s, nic.Bridge) {
			bridges = append(bridges, nic.Bridge)
		}
	}
	return bridges
}

func isVNet(s storecache.Snapshot, name string) bool {
	applied, _ := storecache.Get[sdn.Applied](s, sdn.AppliedKey) // an unreadable record has no networks
	_, ok := applied.Value.Network(name)
	return ok
}

// NetworkFaults returns those of the given bridges and VNets that do not work on a node. A status record that is
// absent, unreadable or outdated counts as no fault, except for a VNet on a node that has never published a status.
func NetworkFaults(s storecache.Snapshot, node string, bridges []string) map[string]place.NetworkFault {
	if len(bridges) == 0 {
		return nil
	}
	existing, bridgesKnown := bridgesOn(s, node)
	applied, problems := vnetsOn(s, node)
	_, hasStatus := s.Get(sdn.StatusPrefix + node)
	faults := map[string]place.NetworkFault{}
	for _, name := range bridges {
		f := place.NetworkFault{Missing: bridgesKnown && !slices.Contains(existing, name)}
		switch vnet, isVNet := applied.Network(name); {
		case isVNet && !vnet.On(node):
			f.Reason = fmt.Sprintf("%s is not in zone %s of network %s", node, vnet.Zone, name)
		case isVNet && problems[name] != "":
			f.Reason = fmt.Sprintf("network %s does not work on %s (%s)", name, node, problems[name])
		case f.Missing:
			f.Reason = fmt.Sprintf("%s has no bridge %s", node, name)
		case isVNet && !bridgesKnown && !hasStatus:
			f.Reason = fmt.Sprintf("%s has never reported guest networks", node)
		default:
			continue
		}
		faults[name] = f
	}
	return faults
}

// bridgesOn returns the bridges of a node, if it has published them in its current boot and version.
func bridgesOn(s storecache.Snapshot, node string) (bridges []string, known bool) {
	published, err := storecache.Get[ha.NodeBridges](s, model.HABridgesPrefix+node)
	live, _ := storecache.Get[model.Live](s, model.LivePrefix+node) // an unreadable record matches no boot
	member, _ := storecache.Get[model.Node](s, model.NodePrefix+node)
	b := published.Value
	return b.Bridges, err == nil && b.BootID != "" && b.BootID == live.Value.BootID && b.Version == member.Value.Version
}

// vnetsOn returns the applied VNets, and the problems that a node has with this revision of them.
func vnetsOn(s storecache.Snapshot, node string) (sdn.Applied, map[string]string) {
	applied, err := storecache.Get[sdn.Applied](s, sdn.AppliedKey)
	if err != nil {
		return sdn.Applied{}, nil
	}
	status, err := storecache.Get[sdn.Status](s, sdn.StatusPrefix+node)
	if err != nil || status.Value.Revision != applied.Revision {
		return applied.Value, nil
	}
	return applied.Value, status.Value.Problems
}
