package addresses

import (
	"net/netip"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Claim is a MAC address or a static IP address on one network. Two running guests must not have the same claim.
type Claim struct {
	Bridge  string
	Tag     int
	Address string
}

// StaticClaims returns the static IP addresses of a guest's connected NICs.
func StaticClaims(conf *pveconf.Guest) (claims []Claim) {
	add := func(nic pveconf.Net, prefixes ...string) {
		for _, text := range prefixes {
			if p, err := netip.ParsePrefix(text); err == nil && connected(nic) {
				claims = append(claims, Claim{nic.Bridge, nic.Tag, p.Addr().String()})
			}
		}
	}
	if conf.Kind() == model.CT {
		for _, nic := range conf.Container().NICs {
			add(nic.Net, nic.IP, nic.IP6)
		}
		return claims
	}
	for _, c := range conf.CloudInit().Addresses {
		for _, nic := range conf.Nets() {
			if c.Key == "ipconfig"+nic.Key[len("net"):] {
				add(nic, c.IP, c.IP6)
			}
		}
	}
	return claims
}

func connected(nic pveconf.Net) bool { return nic.Bridge != "" && !nic.LinkDown }

// claimsOf returns each claim of a guest once.
func claimsOf(conf *pveconf.Guest) (claims []Claim) {
	all := StaticClaims(conf)
	for _, nic := range conf.Nets() {
		if nic.MAC != "" && connected(nic) {
			all = append(all, Claim{nic.Bridge, nic.Tag, nic.MAC})
		}
	}
	for _, c := range all {
		if !slices.Contains(claims, c) {
			claims = append(claims, c)
		}
	}
	return claims
}

// conflicts returns, by guest, the addresses that another of the guests claims too.
func conflicts(running map[model.VMID][]Claim) map[model.VMID][]string {
	count := map[Claim]int{}
	for _, claims := range running {
		for _, c := range claims {
			count[c]++
		}
	}
	out := map[model.VMID][]string{}
	for id, claims := range running {
		for _, c := range claims {
			if count[c] > 1 && !slices.Contains(out[id], c.Address) {
				out[id] = append(out[id], c.Address)
			}
		}
	}
	return out
}
