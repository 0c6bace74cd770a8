package qemuvm

import (
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CommonMachineVersion is the newest machine version that this node's QEMU and that of all nodes have, so that a
// guest that is pinned to it can fail over during an upgrade.
func CommonMachineVersion(qemuVersion string, nodes []model.Node) pveconf.MachineVersion {
	common := pveconf.MachineVersionOf(qemuVersion)
	for _, n := range nodes {
		if v := pveconf.MachineVersionOf(n.QEMU); v.Major > 0 && v.Before(common) {
			common = v
		}
	}
	return common
}

// MachineVersion returns [CommonMachineVersion] for this node's cluster.
func (s *Runtime) MachineVersion() pveconf.MachineVersion {
	return CommonMachineVersion(s.Host.QEMUVersion(), s.Roster.Hosts())
}
