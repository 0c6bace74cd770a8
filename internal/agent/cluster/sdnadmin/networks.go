package sdnadmin

import (
	"context"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/sdn"
)

// Applied implements api.GuestNetworks. It returns the SDN configuration as of its last apply.
func (s *Service) Applied() sdn.Applied {
	// the store cache logs an unreadable record
	rec, _ := storecache.Get[sdn.Applied](s.Cache.Snapshot(), sdn.AppliedKey)
	return rec.Value
}

// Networks implements api.GuestNetworks.
func (s *Service) Networks() []api.GuestNetwork {
	snap, hosts := s.Cache.Snapshot(), state.Roster{Cache: s.Cache}.Hosts()
	applied, _ := storecache.Get[sdn.Applied](snap, sdn.AppliedKey)
	out := make([]api.GuestNetwork, 0, len(applied.Value.Networks))
	for _, n := range applied.Value.Networks {
		row := api.SummarizeNetwork(n)
		for _, host := range hosts {
			if n.On(host.Name) {
				row.Nodes = append(row.Nodes, s.stateOn(snap, host.Name, n.Name, applied.Revision))
			}
		}
		out = append(out, row)
	}
	return out
}

// CreateNetwork implements api.GuestNetworks.
func (s *Service) CreateNetwork(ctx context.Context, r api.NetworkRequest) (api.GuestNetwork, error) {
	_, err := s.changeIn(ctx, "create network "+r.Name, "", func(u *update, env sdn.Environment) error {
		u.apply = true
		return u.CreatePrivate(env, r.Name, r.Subnet, !r.NoNAT)
	})
	if err != nil {
		return api.GuestNetwork{}, err
	}
	all := s.Networks()
	if i := slices.IndexFunc(all, func(n api.GuestNetwork) bool { return n.Name == r.Name }); i >= 0 {
		return all[i], nil
	}
	return api.GuestNetwork{}, sdn.NoNetwork(r.Name) // another request has deleted it already
}

// DeleteNetwork implements api.GuestNetworks.
func (s *Service) DeleteNetwork(ctx context.Context, name string) error {
	_, err := s.changeIn(ctx, "delete network "+name, "", func(u *update, env sdn.Environment) error {
		n, _ := u.Applied.Network(name)
		if err := u.DeleteNetwork(env, name); err != nil {
			return err
		}
		path := sdn.ACLPath(n.Zone, name)
		if _, err := u.Running.Find(sdn.ZoneKind, n.Zone); err != nil {
			path = sdn.ACLPath(n.Zone, "")
		}
		u.apply, u.extraOps = true, revokeBelow(u.snap, path)
		return nil
	})
	return err
}

// revokeBelow removes the permissions on a path and below it, so that they do not apply to a later network of that
// name.
func revokeBelow(snap storecache.Snapshot, path string) []store.Op {
	key := state.UserCfgKey
	file, _ := snap.Get(key)
	users, _ := access.Parse(file.Value)
	before := len(users.ACL)
	maps.DeleteFunc(users.ACL, func(p string, _ *access.Entry) bool { return strings.HasPrefix(p+"/", path+"/") })
	if len(users.ACL) == before {
		return nil
	}
	return []store.Op{store.Put(key, users.Print())}
}
