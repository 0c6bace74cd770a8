package nodenetwork

import (
	"context"
	"fmt"
	"net/netip"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/netconf"
)

// Addresses changes the node's management and cluster addresses; *readdress.Service describes the methods.
type Addresses interface {
	Check(ctx context.Context, r api.AddressChange) (model.Node, error)
	Announce(ctx context.Context, to model.Node) (release func(), err error)
	Switch(to model.Node) error
}

// renumbering is the effect of a staged configuration on the node's management and cluster addresses.
type renumbering struct {
	kept     []netip.Addr
	replaced map[netip.Addr]netip.Prefix // by old address
	to       model.Node                  // with the new addresses, if any are replaced
}

// planAddresses finds the node's addresses that the staged configuration replaces, and checks that they may be.
func (s *Service) planAddresses(ctx context.Context, f files) (r renumbering, err error) {
	r.replaced = map[netip.Addr]netip.Prefix{}
	var next [2]string
	for i, addr := range s.ownAddresses() {
		next[i] = addr.String()
		if p := netconf.Replacement(f.current, f.staged, addr); p.IsValid() {
			r.replaced[addr], next[i] = p, p.Addr().String()
		} else {
			r.kept = append(r.kept, addr)
		}
	}
	if len(r.replaced) > 0 {
		r.to, err = s.Addresses.Check(ctx, api.AddressChange{Mgmt: next[0], Cluster: next[1]})
	}
	return r, err
}

// adjustTargets returns the targets that must answer once the addresses are replaced. If only one of the two networks
// changes, the node may move to a subnet in which it cannot reach the other nodes yet, so those targets are dropped.
func (r renumbering) adjustTargets(targets []Target) (remaining, dropped []Target) {
	for _, t := range targets {
		p, ok := r.replaced[t.From]
		if ok && t.To == t.From {
			t.Name, t.To = "this node's new address "+p.Addr().String(), p.Addr()
		}
		if ok {
			t.From = p.Addr()
		}
		if ok && len(r.kept) > 0 && !p.Contains(t.To) {
			dropped = append(dropped, t)
		} else {
			remaining = append(remaining, t)
		}
	}
	return remaining, dropped
}

// switchAddresses makes the cluster use the new addresses once probes have shown that they work.
func (s *Service) switchAddresses(t *task.Task, r renumbering) error {
	if len(r.replaced) == 0 {
		return nil
	}
	if err := s.Addresses.Switch(r.to); err != nil {
		return fmt.Errorf("the interfaces have their new addresses, but the agent does not use them yet: %w; "+
			"complete the change with `sauh node address %s --mgmt %s --cluster %s`", err, s.Node, r.to.Mgmt,
			r.to.Cluster)
	}
	t.Logf("the agent now restarts with the addresses %s (management) and %s (cluster); guests keep running",
		r.to.Mgmt, r.to.Cluster)
	return nil
}
