package apitest

import (
	"context"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

type firewallsRole struct{ f *Fake }

// Packets implements api.FirewallLog.
func (r firewallsRole) Packets(id model.VMID) ([]firewall.LogEntry, error) {
	return read(r.f, "FirewallLog.Packets", func() []firewall.LogEntry { return firewall.EntriesOf(r.f.Packets, id) })
}

// Firewall implements api.Firewalls.
func (r firewallsRole) Firewall(owner firewall.Owner) (*firewall.File, string, error) {
	text, err := read(r.f, "Firewalls.Firewall", func() []byte { return r.f.Firewalls[owner] })
	if err != nil {
		return nil, "", err
	}
	file, err := firewall.Parse(owner.Kind(), text)
	return file, pveconf.Digest(text), err
}

// EditFirewall implements api.Firewalls.
func (r firewallsRole) EditFirewall(_ context.Context, owner firewall.Owner, digest string, change func(*firewall.File) error) error {
	cluster, _, err := r.Firewall(firewall.Owner{})
	if err != nil {
		return err
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	text := r.f.Firewalls[owner]
	if err := pveconf.CheckDigest(text, digest); err != nil {
		return err
	}
	file, err := firewall.Parse(owner.Kind(), text)
	if err == nil {
		err = change(file)
	}
	if err == nil && owner.Kind() == firewall.OfCluster {
		err = firewall.Check(file, nil)
	} else if err == nil {
		err = firewall.Check(cluster, file)
	}
	if err != nil {
		return err
	}
	r.f.Firewalls[owner] = file.Bytes()
	return r.f.Fail["Firewalls.EditFirewall"]
}
