package access

import (
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/sdn"
)

// NetworkOf returns the network that was created for a pool or, failing that, for its nearest ancestor, or "".
func (c *Config) NetworkOf(pool string) string {
	for ; c.Pools[pool] != nil; pool = path.Dir(pool) {
		if network := c.Pools[pool].CreatedNetwork; network != "" {
			return network
		}
	}
	return ""
}

// isForeignNetwork reports whether a network was created for a pool other than this one and its ancestors, and
// [Config.SetUp] has not shared it with this one. For a guest without a pool, no network is foreign.
func (c *Config) isForeignNetwork(pool, network string) bool {
	p, owner := c.Pools[pool], c.PoolOfNetwork(network)
	if p == nil || owner == "" || strings.HasPrefix(pool+"/", owner+"/") {
		return false
	}
	return !slices.ContainsFunc(p.NetworkGrants, func(g NetworkGrant) bool {
		return g.Path == sdn.ACLPath(network, network)
	})
}

// ForeignNICs returns the NICs of a guest's configuration that are in another pool's private network.
func (c *Config) ForeignNICs(pool string, kind model.GuestKind, values map[string]string) []pveconf.Net {
	return slices.DeleteFunc(NICsIn(kind, values), func(n pveconf.Net) bool {
		return !c.isForeignNetwork(pool, n.Bridge)
	})
}

// NICsIn returns the NICs among the values of a guest's configuration.
func NICsIn(kind model.GuestKind, values map[string]string) []pveconf.Net {
	conf := pveconf.NewGuest(kind)
	for key, value := range values {
		if base, _, _ := pveconf.SplitIndex(key); base == "net" {
			_ = conf.Set(key, value) // an invalid NIC is never connected
		}
	}
	return conf.Nets()
}
