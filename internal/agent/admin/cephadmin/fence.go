package cephadmin

import (
	"context"
	"fmt"
	"net/netip"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
)

// unfencedAddress returns the address from which a node connects to Ceph's public network, if blocklist fencing does
// not cover it. Otherwise it returns the zero address.
func unfencedAddress(public netip.Prefix, addresses []netip.Prefix, node model.Node) netip.Addr {
	for _, known := range []string{node.Cluster, node.Mgmt} {
		if a, err := netip.ParseAddr(known); err == nil && public.Contains(a) {
			return netip.Addr{}
		}
	}
	for _, a := range addresses {
		if public.Contains(a.Addr()) {
			return a.Addr()
		}
	}
	return netip.Addr{}
}

// enableFencing sets up blocklist fencing for a pool's storage, and returns a message that describes the result.
func (c *Service) enableFencing(ctx context.Context, storage string, conf []byte) (string, error) {
	public, err := ceph.PublicNetwork(conf)
	if err != nil {
		return "", err
	}
	addresses, err := network.OwnPrefixes()
	if err != nil {
		return "", err
	}
	self, err := c.Roster.Node(c.Node)
	if err != nil {
		return "", err
	}
	if from := unfencedAddress(public, addresses, self); from.IsValid() {
		return fmt.Sprintf("if a node fails, recovery of its guests on this storage waits for its lease to expire: "+
			"%s connects to Ceph from %s, but blocklist fencing covers only a node's cluster addresses (here %s "+
			"and %s)",
			c.Node, from, self.Cluster, self.Mgmt), nil
	}
	method, err := c.Fencing.AddCephStorage(ctx, storage)
	return fmt.Sprintf("if a node fails, Ceph blocks its writes to this storage (%s in ha/fence.cfg)", method), err
}
