package api

import (
	"context"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// Firewalls are the firewall files of the cluster, its nodes and its guests.
type Firewalls interface {
	// Firewall is what a file says, which nobody changes.
	Firewall(owner firewall.Owner) (f *firewall.File, digest string, err error)
	// EditFirewall has change, which may be called several times, change what a file says. Errors: model.ErrConflict if it has another digest, "" for
	// any, model.ErrInvalid, and model.ErrBusy for what another file names.
	EditFirewall(ctx context.Context, owner firewall.Owner, digest string, change func(*firewall.File) error) error
}

// FirewallLog has the most recent packets that this node's firewall logged.
type FirewallLog interface {
	// Packets returns the entries of a guest, or all entries for ID 0, oldest first.
	Packets(id model.VMID) ([]firewall.LogEntry, error)
}
