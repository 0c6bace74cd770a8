package node

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/netconf"
)

// interfaceRows lists the staged configuration and the kernel's other interfaces, sorted by name.
func interfaceRows(kernel []api.Interface, config api.NetworkConfig) []rest.Object {
	running, rows := map[string]api.Interface{}, map[string]rest.Object{}
	for _, i := range kernel {
		if running[i.Name] = i; i.Kind != netconf.Unknown { // other kinds are listed only if the file defines them
			rows[i.Name] = kernelRow(i)
		}
	}
	current := map[string]netconf.Interface{}
	for _, i := range config.Current {
		if current[i.Name] = i; i.Virtual() {
			delete(rows, i.Name) // it is listed only if it is still in the staged file
		}
	}
	for n, i := range config.Staged {
		if i.Kind != netconf.Loopback {
			rows[i.Name] = configRow(i, current[i.Name], running[i.Name])
			rows[i.Name]["priority"] = n + 1
		}
	}
	out := []rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(rows)) {
		out = append(out, rows[name])
	}
	return out
}

// configRow describes a staged interface. The kernel supplies what neither the staged nor the current file sets, such
// as the default MTU and an address from DHCP.
func configRow(staged, current netconf.Interface, running api.Interface) rest.Object {
	i := api.Interface{
		Name: staged.Name, Kind: staged.Kind, Up: running.Up, MTU: staged.MTU, Ports: staged.Ports,
		Addresses: slices.Clone(staged.Addresses), Gateways: slices.Clone(staged.Gateways), Filters: staged.VLANAware,
		Tag: staged.Tag, Parent: staged.Parent, Mode: cmp.Or(staged.BondMode, netconf.BondModes()[0]),
	}
	if i.MTU == 0 && current.MTU == 0 {
		i.MTU = running.MTU
	}
	methods := map[bool]string{false: staged.Method, true: staged.Method6}
	for isIPv6, before := range map[bool]string{false: current.Method, true: current.Method6} {
		if methods[isIPv6] == "static" || methods[isIPv6] != cmp.Or(before, methods[isIPv6]) {
			continue
		}
		for _, a := range running.Addresses {
			if a.Addr().Is6() == isIPv6 {
				i.Addresses = append(i.Addresses, a)
			}
		}
		for _, g := range running.Gateways {
			if g.Is6() == isIPv6 {
				i.Gateways = append(i.Gateways, g)
			}
		}
	}
	o := kernelRow(i)
	o["method"], o["method6"] = staged.Method, cmp.Or(staged.Method6, "manual")
	if i.MTU == 0 {
		delete(o, "mtu")
	}
	if running.Name == "" {
		delete(o, "exists")
	}
	if staged.Autostart {
		o["autostart"] = 1
	}
	if len(staged.Options) > 0 {
		o["options"] = staged.Options
	}
	for key, value := range map[string]string{
		"bridge_vids": staged.VIDs, "bond-primary": staged.BondPrimary, "bond_xmit_hash_policy": staged.HashPolicy,
		"file": staged.File,
	} {
		rest.SetNonEmpty(o, key, value)
	}
	for key, text := range map[string]string{"comments": staged.Comment, "comments6": staged.Comment6} {
		if text != "" {
			o[key] = text + "\n" // as in Proxmox VE
		}
	}
	return o
}

// kernelRow describes an interface in the terms of /etc/network/interfaces, as far as the kernel knows them.
func kernelRow(i api.Interface) rest.Object {
	o := rest.Object{
		"iface": i.Name, "type": i.Kind, "method": "manual", "method6": "manual",
		"mtu": strconv.Itoa(i.MTU), "families": []string{"inet"},
	}
	if i.Up {
		o["active"] = 1
	}
	for _, a := range i.Addresses {
		suffix := familySuffix(a.Addr())
		if o["address"+suffix] != nil {
			continue // the row holds one address per family
		}
		o["method"+suffix] = "static"
		if i.Leased {
			o["method"+suffix] = "dhcp"
		}
		o["address"+suffix], o["netmask"+suffix], o["cidr"+suffix] = a.Addr().String(), strconv.Itoa(a.Bits()),
			a.String()
		if suffix != "" {
			o["families"] = []string{"inet", "inet6"}
		}
	}
	for _, g := range i.Gateways {
		o["gateway"+familySuffix(g)] = g.String()
	}
	switch i.Kind {
	case "eth":
		o["exists"] = 1
	case "bridge":
		if o["bridge_ports"] = strings.Join(i.Ports, " "); i.Filters {
			o["bridge_vlan_aware"] = 1
		}
	case "bond":
		o["slaves"], o["bond_mode"] = strings.Join(i.Ports, " "), i.Mode
	case "vlan":
		o["vlan-id"], o["vlan-raw-device"] = strconv.Itoa(i.Tag), i.Parent
	}
	return o
}

// familySuffix returns the key suffix for an address: "6" for IPv6.
func familySuffix(a netip.Addr) string {
	if a.Is6() {
		return "6"
	}
	return ""
}
