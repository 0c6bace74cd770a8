package apitest

import (
	"context"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// firewallsRole has empty firewalls, and only records their changes.
type firewallsRole struct{ f *Fake }

// Packets implements api.FirewallLog.
func (r firewallsRole) Packets(id model.VMID) ([]firewall.LogEntry, error) {
	return read(r.f, "FirewallLog.Packets", func() []firewall.LogEntry { return firewall.EntriesOf(r.f.Packets, id) })
}

// Firewall implements api.Firewalls.
func (firewallsRole) Firewall(owner firewall.Owner) (*firewall.File, string, error) {
	file, err := firewall.Parse(owner.Kind(), nil)
	return file, pveconf.Digest(nil), err
}

// EditFirewall implements api.Firewalls.
func (r firewallsRole) EditFirewall(_ context.Context, o firewall.Owner, _ string, _ func(*firewall.File) error) error {
	return r.f.call("Firewalls.EditFirewall", "%d", o.VMID)
}
