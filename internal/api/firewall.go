package api

import (
	"context"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// Firewalls are the firewall files of the cluster, its nodes and its guests.
type Firewalls interface {
	// Firewall returns a parsed firewall file. The caller must not modify it.
	Firewall(owner firewall.Owner) (f *firewall.File, digest string, err error)
	// EditFirewall applies change to a firewall file, and may call it more than once. Errors: model.ErrConflict if
	// digest is neither "" nor the file's, model.ErrInvalid, and model.ErrBusy for an object that another file refers
	// to.
	EditFirewall(ctx context.Context, owner firewall.Owner, digest string, change func(*firewall.File) error) error
}

// FirewallLog has the most recent packets that this node's firewall logged.
type FirewallLog interface {
	// Packets returns the entries of a guest, or all entries for ID 0, oldest first.
	Packets(id model.VMID) ([]firewall.LogEntry, error)
}
