package cephadmin

import (
	"context"
	"fmt"
	"net/netip"

	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
)

// unrefused is the address from which a node with these addresses speaks to Ceph in its network, if Ceph would refuse the node by others alone; else it is not valid.
func unrefused(public netip.Prefix, addresses []netip.Prefix, node model.Node) netip.Addr {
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

// coverPool has Ceph refuse what a lost node still writes to a pool's storage, and says in a sentence what has come of it.
func (c *Service) coverPool(ctx context.Context, storage string, conf []byte) (string, error) {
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
	if from := unrefused(public, addresses, self); from.IsValid() {
		return fmt.Sprintf("if a node fails, recovery of its guests on this storage waits for its lease to expire: %s connects "+
			"to Ceph from %s, but blocklist fencing covers only a node's cluster addresses (here %s and %s)",
			c.Node, from, self.Cluster, self.Mgmt), nil
	}
	method, err := c.Fencing.AddCephStorage(ctx, storage)
	return fmt.Sprintf("if a node fails, Ceph blocks its writes to this storage (%s in ha/fence.cfg)", method), err
}
