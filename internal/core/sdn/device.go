package sdn

import "strings"

// A network's interfaces on a node are its bridge, and those named by one of these prefixes plus the network's name.
// Each Port is the peer of the Device listed before it.
const (
	TunnelDevice  = "sauhvx_"
	GatewayDevice = "sauhgw_"
	GatewayPort   = "sauhgp_"
	NodeDevice    = "sauhnd_"
	NodePort      = "sauhnp_"
	VLANDevice    = "sauhvl_"
	VLANPort      = "sauhlp_" // on the zone's bridge
)

// DeviceAlias marks a network's bridge, so that another interface of that name is never taken for it.
const DeviceAlias = "sauh guest network"

// IsDevice reports whether an interface belongs to a network.
func IsDevice(name, alias string) bool {
	for _, prefix := range []string{
		TunnelDevice, GatewayDevice, GatewayPort, NodeDevice, NodePort, VLANDevice, VLANPort,
	} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return alias == DeviceAlias
}
