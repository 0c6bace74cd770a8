package api

import (
	"context"

	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/model"
)

// Firewalls are the files by which guests' cards are filtered. The cluster's has the number 0.
type Firewalls interface {
	// Firewall is what a file says, which nobody changes.
	Firewall(id model.VMID) (f *firewall.File, digest string, err error)
	// EditFirewall has change, which may be called several times, change what a file says. Errors: model.ErrConflict if it has another digest, "" for
	// any, model.ErrInvalid, and model.ErrBusy for what another file names.
	EditFirewall(ctx context.Context, id model.VMID, digest string, change func(*firewall.File) error) error
}
