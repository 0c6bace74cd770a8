package network

import (
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
)

// Neighbors returns the IP addresses in the kernel's ARP and NDP tables, by MAC address in upper case.
func Neighbors() (map[string][]string, error) {
	entries, err := netlink.NeighList(0, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the neighbor table: %w", err)
	}
	out := map[string][]string{}
	for _, e := range entries {
		if e.IP != nil && len(e.HardwareAddr) > 0 && e.State&(netlink.NUD_INCOMPLETE|netlink.NUD_FAILED) == 0 {
			mac := strings.ToUpper(e.HardwareAddr.String())
			out[mac] = append(out[mac], e.IP.String())
		}
	}
	return out, nil
}
