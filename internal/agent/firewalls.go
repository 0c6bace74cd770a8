package agent

import (
	"context"
	"strings"

	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// firewalls implements api.Firewalls. What is changed here is judged as a file that somebody writes.
type firewalls struct{ files *configFiles }

func firewallOf(id model.VMID) (key string, kind firewall.Kind) {
	if id == 0 {
		return clusterFirewallKey, firewall.OfCluster
	}
	return guestFirewallKey(id), firewall.OfGuest
}

// Firewall implements api.Firewalls.
func (w firewalls) Firewall(id model.VMID) (*firewall.File, string, error) {
	key, kind := firewallOf(id)
	s := w.files.mirror.Snapshot()
	kv, _ := s.Get(key)
	f, err := firewallFile(s, key, kind)
	return f, pveconf.Digest(kv.Value), inFile(key, err)
}

// EditFirewall implements api.Firewalls.
func (w firewalls) EditFirewall(ctx context.Context, id model.VMID, digest string, change func(*firewall.File) error) error {
	key, kind := firewallOf(id)
	_, err := w.files.edit(ctx, strings.TrimPrefix(key, model.ConfigPrefix), configfs.Any, func(old []byte) ([]byte, error) {
		if err := pveconf.CheckDigest(old, digest); err != nil {
			return nil, err
		}
		f, err := firewall.Parse(kind, old)
		if err != nil {
			return nil, inFile(key, err)
		}
		err = change(f)
		return f.Bytes(), err
	})
	return err
}
