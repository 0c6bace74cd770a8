package health

import (
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	core "sauh.dev/sauh/internal/core/health"
)

// Bridges returns the state of each named bridge in this process's network namespace.
func Bridges(names []string) (map[string]core.Bridge, error) {
	seen := make(map[string]core.Bridge, len(names))
	if len(names) == 0 {
		return seen, nil
	}
	// The dump can be interrupted while interfaces change. The next poll retries it.
	links, err := netlink.LinkList()
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	index := map[int]string{}
	for _, name := range names {
		seen[name] = core.Bridge{}
		for _, l := range links {
			if a := l.Attrs(); a.Name == name {
				seen[name] = core.Bridge{Exists: true, Up: a.RawFlags&unix.IFF_UP != 0}
				index[a.Index] = name
			}
		}
	}
	for _, l := range links {
		a := l.Attrs()
		name, ours := index[a.MasterIndex]
		if !ours || a.MasterIndex == 0 || l.Type() == "tuntap" || strings.HasPrefix(a.Name, "fwpr") {
			continue
		}
		b := seen[name]
		b.NICs = append(b.NICs, nicState(a))
		seen[name] = b
	}
	return seen, nil
}

func nicState(a *netlink.LinkAttrs) core.NIC {
	const up = unix.IFF_UP | unix.IFF_LOWER_UP
	// Some drivers only ever report "unknown".
	operUp := a.OperState == netlink.OperUp || a.OperState == netlink.OperUnknown
	c := core.NIC{Name: a.Name, Forwarding: a.RawFlags&up == up && operUp, State: a.OperState.String()}
	if a.RawFlags&unix.IFF_UP == 0 {
		c.State = "administratively down"
	}
	return c
}
