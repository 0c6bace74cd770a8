package network

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
)

// Bridges returns the sorted names for which [BridgeExists] is true.
func Bridges() ([]string, error) {
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list the bridges: %w", err)
	}
	var names []string
	for _, l := range links {
		if l.Type() == "bridge" {
			names = append(append(names, l.Attrs().Name), l.Attrs().AltNames...)
		}
	}
	slices.Sort(names)
	return names, nil
}

// BridgeOf returns the bridge that an interface is a port of, or "".
func BridgeOf(name string) string {
	link, err := netlink.LinkByName(name)
	if err != nil || link.Attrs().MasterIndex == 0 {
		return ""
	}
	if link, err = netlink.LinkByIndex(link.Attrs().MasterIndex); err != nil {
		return ""
	}
	return link.Attrs().Name
}
