package configfiles

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Firewalls implements api.Firewalls. Its changes are validated like writes to the firewall files.
type Firewalls struct{ Service *Service }

func (w Firewalls) keyOf(owner firewall.Owner) (string, error) {
	switch owner.Kind() {
	case firewall.OfGuest:
		return state.GuestFirewallKey(owner.VMID), nil
	case firewall.OfNode:
		_, err := w.Service.Roster.Node(owner.Node)
		return state.NodeFirewallKey(owner.Node), err
	case firewall.OfCluster:
	}
	return state.ClusterFirewallKey, nil
}

// Firewall implements api.Firewalls.
func (w Firewalls) Firewall(owner firewall.Owner) (*firewall.File, string, error) {
	key, err := w.keyOf(owner)
	if err != nil {
		return nil, "", err
	}
	s := w.Service.Cache.Snapshot()
	kv, _ := s.Get(key)
	f, err := nicfilter.ParseFile(s, key, owner.Kind())
	return f, pveconf.Digest(kv.Value), state.InFile(key, err)
}

// EditFirewall implements api.Firewalls.
func (w Firewalls) EditFirewall(
	ctx context.Context, owner firewall.Owner, digest string, change func(*firewall.File) error,
) error {
	key, err := w.keyOf(owner)
	if err != nil {
		return err
	}
	_, err = w.Service.edit(ctx, strings.TrimPrefix(key,
		model.ConfigPrefix), configfs.Any, func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, digest); err != nil {
			return nil, err
		}
		f, err := firewall.Parse(owner.Kind(), old)
		if err != nil {
			return nil, state.InFile(key, err)
		}
		err = change(f)
		return f.Bytes(), err
	})
	return err
}
