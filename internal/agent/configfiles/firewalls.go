package configfiles

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/agent/nicfilter"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Firewalls implements api.Firewalls. What is changed here is judged as a file that somebody writes.
type Firewalls struct{ Service *Service }

func firewallOf(id model.VMID) (key string, kind firewall.Kind) {
	if id == 0 {
		return state.ClusterFirewallKey, firewall.OfCluster
	}
	return state.GuestFirewallKey(id), firewall.OfGuest
}

// Firewall implements api.Firewalls.
func (w Firewalls) Firewall(id model.VMID) (*firewall.File, string, error) {
	key, kind := firewallOf(id)
	s := w.Service.Mirror.Snapshot()
	kv, _ := s.Get(key)
	f, err := nicfilter.ParseFile(s, key, kind)
	return f, pveconf.Digest(kv.Value), state.InFile(key, err)
}

// EditFirewall implements api.Firewalls.
func (w Firewalls) EditFirewall(ctx context.Context, id model.VMID, digest string, change func(*firewall.File) error) error {
	key, kind := firewallOf(id)
	_, err := w.Service.edit(ctx, strings.TrimPrefix(key, model.ConfigPrefix), configfs.Any, func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, digest); err != nil {
			return nil, err
		}
		f, err := firewall.Parse(kind, old)
		if err != nil {
			return nil, state.InFile(key, err)
		}
		err = change(f)
		return f.Bytes(), err
	})
	return err
}
