package vnet

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// NAT and port forwards need IP forwarding on the node's own interfaces. Unless the administrator has enabled it
// globally, it is enabled for each interface, and the nftables rules allow forwarding only to guests. A file records
// these interfaces.

// planRouting returns the interfaces on which forwarding is enabled only for guest networks. It disables forwarding on
// those that no longer need it.
func (h *Host) planRouting(spec Spec, uplinks []network.Interface) ([]string, error) {
	file := filepath.Join(h.Dir, "routing.list")
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var ours []string
	if before := strings.Fields(string(text)); !hasSysctl("ipv4", "all", "forwarding", "1") {
		for _, i := range uplinks {
			addressed := slices.ContainsFunc(i.Addresses, func(p netip.Prefix) bool { return p.Addr().Is4() })
			switch was := slices.Contains(before, i.Name); {
			case needsRouting(spec) && (was || addressed && !hasSysctl("ipv4", i.Name, "forwarding", "1")):
				ours = append(ours, i.Name)
			case was:
				if err := setSysctl("ipv4", i.Name, "forwarding", "0"); err != nil {
					return nil, fmt.Errorf("disable routing on %s: %w", i.Name, err)
				}
			}
		}
	}
	if next := strings.Join(ours, "\n"); next != string(text) {
		return ours, sys.WriteFile(file, []byte(next))
	}
	return ours, nil
}

func needsRouting(spec Spec) bool {
	return len(spec.Forwards) > 0 ||
		slices.ContainsFunc(spec.Networks, func(n Network) bool { return len(natSubnets(n)) > 0 })
}

// natSubnets returns the subnets with NAT.
func natSubnets(n Network) []sdn.Subnet {
	return slices.DeleteFunc(n.Routed(), func(s sdn.Subnet) bool { return !s.SNAT })
}

func startRouting(interfaces []string) error {
	for _, name := range interfaces {
		if err := setSysctl("ipv4", name, "forwarding", "1"); err != nil {
			return fmt.Errorf("enable routing on %s: %w", name, err)
		}
	}
	return nil
}
