package inventory

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Addresses serves the MAC and IP addresses of all guests.
type Addresses struct{ book api.AddressBook }

// NewAddresses returns a handler that uses the given dependency.
func NewAddresses(db api.AddressBook) *Addresses { return &Addresses{book: db} }

// Routes returns the routes that h serves.
func (h *Addresses) Routes() []rest.Route {
	return []rest.Route{rest.Handle("GET /sauh/guests/addresses", h.list)}
}

// list includes what a guest agent reports only for users who could query that agent themselves.
func (h *Addresses) list(ctx context.Context, c *rest.Call) (any, error) {
	out := []api.GuestAddresses{}
	for _, g := range h.book.GuestAddresses(ctx) {
		path := "/vms/" + g.VMID.String()
		if !c.Caller.Has(path, "VM.Audit") {
			continue
		}
		ips := []string{}
		if len(g.Reported) > 0 && c.Caller.NeedAny(path, "VM.GuestAgent.Audit", "VM.GuestAgent.Unrestricted") == nil {
			ips = append(ips, g.Reported...)
		}
		for _, ip := range g.IPs {
			if !slices.Contains(ips, ip) {
				ips = append(ips, ip)
			}
		}
		out = append(out, api.GuestAddresses{
			VMID: g.VMID, MACs: append([]string{}, g.MACs...), IPs: ips, Conflicts: g.Conflicts,
		})
	}
	return out, nil
}
