package network

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Range is the inclusive range from First to Last.
type Range struct{ First, Last int }

// maxVLAN is the highest VLAN ID.
const maxVLAN = 4094

// portVLAN is a range of VLANs on a port of a VLAN-aware bridge.
type portVLAN struct {
	Range
	// untagged marks the port's untagged VLAN (PVID).
	untagged bool
}

// portVLANs returns a NIC's VLANs: its untagged one, which is its tag or else VLAN 1, and its trunks. Without a tag or
// trunks, all VLANs pass.
func portVLANs(t Tap) []portVLAN {
	pvid := max(1, t.Tag)
	out := []portVLAN{{Range{pvid, pvid}, true}}
	trunks := t.Trunks
	if t.Tag == 0 && trunks == nil {
		trunks = []Range{{2, maxVLAN}}
	}
	for _, r := range trunks {
		// Exclude the untagged VLAN from the tagged ranges.
		for _, part := range []Range{{r.First, min(r.Last, pvid-1)}, {max(r.First, pvid+1), min(r.Last, maxVLAN)}} {
			if part.First <= part.Last {
				out = append(out, portVLAN{part, false})
			}
		}
	}
	return out
}

// setPortVLANs gives a port the VLANs of its NIC and removes all others.
func setPortVLANs(port netlink.Link, t Tap) error {
	if err := netlink.BridgeVlanDelRange(port, 1, maxVLAN, false, false, false, false); err != nil &&
		!errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove port from its VLANs: %w", err)
	}
	for _, v := range portVLANs(t) {
		var err error
		if v.First == v.Last { // the kernel refuses a range of one VLAN, and any range as the PVID
			err = netlink.BridgeVlanAdd(port, uint16(v.First), v.untagged, v.untagged, false, false)
		} else {
			err = netlink.BridgeVlanAddRange(port, uint16(v.First), uint16(v.Last), false, false, false, false)
		}
		if err != nil {
			return fmt.Errorf("add port to VLANs %d to %d: %w", v.First, v.Last, err)
		}
	}
	return nil
}

// vlanAware reports whether a bridge has VLAN filtering enabled.
func vlanAware(bridge netlink.Link) bool {
	b, ok := bridge.(*netlink.Bridge)
	return ok && b.VlanFiltering != nil && *b.VlanFiltering
}
