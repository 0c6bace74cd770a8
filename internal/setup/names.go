package setup

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// hostname makes the host name match the node's name, which is how Ceph identifies the node.
func (p *planner) hostname(context.Context) error {
	switch {
	case p.shortHostname() == p.Node:
		return nil
	case p.Member: // Ceph may already know the machine by its host name
		p.warn("the host name %q differs from the node's name %s; it is not changed on a cluster member",
			p.shortHostname(), p.Node)
		return nil
	}
	_, err := p.write("/etc/hostname", p.Node+"\n")
	p.run("hostname", p.Node)
	return err
}

// hosts makes the names of this node and of its peers resolve to their addresses.
func (p *planner) hosts(context.Context) error {
	mgmt, cluster := p.addresses()
	entries := []hostEntry{{p.Node, []netip.Addr{mgmt, cluster}}}
	for _, peer := range p.Peers {
		name, text, ok := strings.Cut(peer, "=")
		if !ok {
			return model.Invalidf("peer", "%q is not NAME=ADDRESS, such as n2=192.0.2.12", peer)
		}
		if err := validateName("peer", name); err != nil {
			return err
		}
		addr, err := parseAddress("peer", text)
		switch {
		case err != nil:
			return err
		case name == p.Node && (addr == mgmt || addr == cluster): // so that all nodes can be given the same list
			continue
		case slices.ContainsFunc(entries, func(e hostEntry) bool {
			return e.name == name || slices.Contains(e.addresses, addr)
		}):
			return model.Invalidf("peer", "%s repeats the name or the address of another node", peer)
		}
		entries = append(entries, hostEntry{name, []netip.Addr{addr}})
	}
	_, err := p.edit("/etc/hosts", func(text string) string {
		if strings.Contains(text, "manage_etc_hosts") {
			p.warn("cloud-init rewrites /etc/hosts at boot; set manage_etc_hosts to false in its configuration")
		}
		for _, e := range entries {
			text = e.addTo(text)
		}
		return text
	})
	return err
}

// hostEntry is a name and the addresses that it may resolve to, the preferred one first.
type hostEntry struct {
	name      string
	addresses []netip.Addr
}

// addTo returns the text of /etc/hosts with the entry in it. It moves the name, with its qualified forms, away from
// other addresses such as Debian's 127.0.1.1.
func (e hostEntry) addTo(hosts string) string {
	var out strings.Builder
	var moved []string
	found := false
	for line := range strings.Lines(hosts) {
		entry, comment, commented := strings.Cut(line, "#")
		fields := strings.Fields(entry)
		if len(fields) < 2 || !slices.Contains(fields[1:], e.name) {
			out.WriteString(line)
			continue
		}
		if addr, _ := netip.ParseAddr(fields[0]); slices.Contains(e.addresses, addr) {
			found = true
			out.WriteString(line)
			continue
		}
		var kept []string
		for _, name := range fields[1:] {
			if strings.HasPrefix(name, e.name+".") {
				moved = append(moved, name)
			} else if name != e.name {
				kept = append(kept, name)
			}
		}
		if len(kept) > 0 {
			out.WriteString(fields[0] + "\t" + strings.Join(kept, " "))
		}
		switch {
		case commented && len(kept) > 0:
			out.WriteString(" #" + comment)
		case commented:
			out.WriteString("#" + comment)
		case len(kept) > 0:
			out.WriteString("\n")
		}
	}
	text := out.String()
	if found && len(moved) == 0 {
		return text
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return text + e.addresses[0].String() + "\t" + strings.Join(append(moved, e.name), " ") + "\n"
}
