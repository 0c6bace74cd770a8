package lab

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// drop adds drop rules.
func (s *switches) drop(drops []Drop) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	wanted := map[Drop]bool{}
	for d := range s.drops {
		wanted[d] = true
	}
	for _, d := range drops {
		wanted[d] = true
	}
	return s.apply(wanted)
}

func (s *switches) heal() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.apply(map[Drop]bool{})
}

// restorePortRules attaches the rules to ports that were created again.
func (s *switches) restorePortRules() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.byPort {
		return nil
	}
	return s.apply(s.drops)
}

// apply replaces the whole nftables table in one transaction. The caller holds mu.
func (s *switches) apply(wanted map[Drop]bool) error {
	if len(wanted) == 0 && len(s.drops) == 0 {
		return nil
	}
	if len(s.drops) == 0 {
		s.byPort = s.nft(ruleset(nil)) != nil
	}
	drops := sortDrops(wanted)
	text := ruleset(drops)
	if s.byPort {
		links, err := netlink.LinkList()
		if err != nil {
			return fmt.Errorf("list switch ports: %w", err)
		}
		ports := map[string]int{}
		for _, link := range links {
			ports[link.Attrs().Name] = link.Attrs().Index
		}
		text = portRuleset(drops, ports)
	}
	if err := s.nft(text); err != nil {
		return fmt.Errorf("apply switch rules, which requires nftables for bridges or for network devices: %w", err)
	}
	s.drops = wanted
	return nil
}

func (s *switches) nft(text string) error {
	path, err := exec.LookPath("nft")
	if err != nil {
		return errors.New("nft is not installed: run `apt install nftables`")
	}
	_, err = s.reaper.Output(path, []string{"nft", "-f", "-"}, text)
	return err
}

func (s *switches) dropped() []Drop {
	s.mu.Lock()
	defer s.mu.Unlock()
	return sortDrops(s.drops)
}

func sortDrops(set map[Drop]bool) []Drop {
	drops := make([]Drop, 0, len(set))
	for d := range set {
		drops = append(drops, d)
	}
	slices.SortFunc(drops, func(a, b Drop) int {
		return strings.Compare(a.key(), b.key())
	})
	return drops
}

func (d Drop) key() string { return string(d.Network) + " " + d.From + " " + d.To }

// ruleset returns the nftables rules. The forward hook sees only traffic between ports, never that of the supervisor
// (the lab's main process). A one-way drop lets ARP pass; otherwise the other direction would fail when its neighbour
// entry expires, half a minute later.
func ruleset(drops []Drop) string {
	var b strings.Builder
	b.WriteString("table bridge sauh\ndelete table bridge sauh\ntable bridge sauh {\n\tchain forward {\n")
	b.WriteString("\t\ttype filter hook forward priority 0; policy accept;\n")
	for _, d := range drops {
		from, to := portName(d.From, d.Network), portName(d.To, d.Network)
		fmt.Fprintf(&b, "\t\tiifname %q oifname %q %s\n", from, to, verdict(d, drops))
	}
	b.WriteString("\t}\n}\n")
	return b.String()
}

func verdict(d Drop, all []Drop) string {
	if slices.Contains(all, Drop{Network: d.Network, From: d.To, To: d.From}) {
		return "drop"
	}
	return "ether type != arp drop"
}

// portRuleset has the effect of ruleset without the bridge family, which WSL2 lacks. It needs Linux 5.16. The egress
// hook does not know the port that a frame came from, so that port marks the frame with its interface index. ports has
// the indexes of the ports that exist: a node that is off has none.
func portRuleset(drops []Drop, ports map[string]int) string {
	var b strings.Builder
	b.WriteString("table netdev sauh\ndelete table netdev sauh\ntable netdev sauh\n")
	declared := map[string]bool{}
	chain := func(hook, port string) (name string, added bool) {
		name = hook + "_" + strconv.Itoa(ports[port])
		if added = !declared[name]; added {
			declared[name] = true
			fmt.Fprintf(&b, "add chain netdev sauh %s { type filter hook %s device %q priority 0; }\n",
				name, hook, port)
		}
		return name, added
	}
	for _, d := range drops {
		from, to := portName(d.From, d.Network), portName(d.To, d.Network)
		if ports[from] == 0 || ports[to] == 0 {
			continue
		}
		if ingress, added := chain("ingress", from); added {
			fmt.Fprintf(&b, "add rule netdev sauh %s meta mark set %d\n", ingress, ports[from])
		}
		egress, _ := chain("egress", to)
		fmt.Fprintf(&b, "add rule netdev sauh %s meta mark %d %s\n", egress, ports[from], verdict(d, drops))
	}
	return b.String()
}
