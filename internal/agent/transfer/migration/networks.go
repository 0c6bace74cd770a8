package migration

import (
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
)

// checkNetworks refuses a target on which a running guest would lose a VNet that works here. The target itself refuses
// a guest whose bridge it lacks.
func (d *Source) checkNetworks(f state.Guest, target string) error {
	if d.Processes.Get(f.ID) == nil {
		return nil
	}
	var bridges []string
	for _, nic := range f.Config.Nets() {
		bridges = append(bridges, nic.Bridge)
	}
	snap := d.Cache.Snapshot()
	here, there := state.NetworkFaults(snap, d.Node, bridges), state.NetworkFaults(snap, target, bridges)
	for _, name := range bridges {
		_, already := here[name]
		if fault, faulty := there[name]; faulty && !fault.Missing && !already {
			return model.Errorf(model.ErrUnavailable, "%s%s; choose another node, or correct the network first",
				refusalPrefix(target, f.ID), fault.Reason)
		}
	}
	return nil
}
