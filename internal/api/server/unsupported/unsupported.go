package api

import (
	"context"
	"slices"
	"strings"
)

// Of some things that Proxmox VE has Sauh has none: containers, firewalls of nodes, virtual networks, backups, names for the nodes' devices, and what goes with them. Clients that read them
// before they do anything else find that there are none. Who would make one is answered with 501.

// emptyLists are lists of such things; whatever they are filtered by, they are empty.
const emptyLists = `/nodes/{node}/lxc
/nodes/{node}/aplinfo
/cluster/backup
/cluster/mapping/dir
/cluster/mapping/pci
/cluster/mapping/usb
/cluster/firewall/rules
/nodes/{node}/firewall/rules
/cluster/sdn/controllers
/cluster/sdn/dns
/cluster/sdn/ipams
/cluster/sdn/vnets
/cluster/sdn/zones
/nodes/{node}/sdn/zones
/cluster/acme/account
/cluster/acme/plugins
/cluster/metrics/server`

// absent are single things of this kind, each with the words in which clients look for "does not exist".
const absent = `/nodes/{node}/lxc/{vmid}/config Configuration file 'nodes/{node}/lxc/{vmid}.conf' does not exist
/nodes/{node}/lxc/{vmid}/status/current Configuration file 'nodes/{node}/lxc/{vmid}.conf' does not exist
/nodes/{node}/lxc/{vmid}/interfaces Configuration file 'nodes/{node}/lxc/{vmid}.conf' does not exist
/cluster/backup/{id} backup job '{id}' does not exist
/cluster/mapping/dir/{id} mapping '{id}' does not exist
/cluster/mapping/pci/{id} mapping '{id}' does not exist
/cluster/mapping/usb/{id} mapping '{id}' does not exist
/cluster/sdn/vnets/{vnet} sdn '{vnet}' does not exist
/cluster/sdn/vnets/{vnet}/subnets sdn '{vnet}' does not exist
/cluster/sdn/zones/{zone} sdn '{zone}' does not exist
/cluster/acme/account/{name} ACME account config file '{name}' does not exist
/cluster/acme/plugins/{id} ACME plugin '{id}' does not exist
/cluster/metrics/server/{id} status server entry '{id}' does not exist`

func (s *server) noneRoutes() []route {
	out := []route{
		here("GET /cluster/backup-info/not-backed-up", s.notBackedUp),
		here("GET /cluster/config/qdevice", func(context.Context, *call) (any, error) { return obj{}, nil }),
		s.none("/nodes/{node}/firewall/options", func(*call) (any, error) { return obj{"enable": 0}, nil }),
	}
	for path := range strings.SplitSeq(emptyLists, "\n") {
		out = append(out, s.none(path, func(*call) (any, error) { return []obj{}, nil }))
	}
	for line := range strings.SplitSeq(absent, "\n") {
		path, text, _ := strings.Cut(line, " ")
		out = append(out, s.none(path, func(c *call) (any, error) {
			said := strings.ReplaceAll(text, "{node}", c.node)
			for name, value := range c.args {
				said = strings.ReplaceAll(said, "{"+name+"}", value)
			}
			return nil, notFoundf("%s", said)
		}))
	}
	return out
}

// notBackedUp are all guests, since there are no backup jobs.
func (s *server) notBackedUp(ctx context.Context, c *call) (any, error) {
	guests, err := s.recentGuests(ctx)
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, rows := range guests {
		for _, g := range seenGuests(c, rows.Guests) {
			o := obj{"vmid": g.VMID, "type": "qemu"}
			put(o, "name", g.Name)
			out = append(out, o)
		}
	}
	return out, nil
}

// none is the route that reads path, with every parameter that Proxmox VE has there.
func (s *server) none(path string, answer func(*call) (any, error)) route {
	return s.withAll(here("GET "+path, func(_ context.Context, c *call) (any, error) { return answer(c) }))
}

// withAll gives a method of Proxmox VE every parameter that it has there. What concerns a node is answered by it.
func (s *server) withAll(rt route) route {
	rt.onNode = slices.Contains(rt.segments, "{node}")
	for _, p := range s.schema.Method(rt.pattern()).Params {
		if _, inPath := rt.params.find(p.Name); !inPath {
			rt.params.params = append(rt.params.params, text(p.Name))
		}
	}
	return rt
}
