package api

import (
	"context"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// GuestConfig is a guest's parsed configuration.
type GuestConfig struct {
	Values map[string]string // keys in the file, Proxmox VE form
	Keys   []string          // in the order of the file
	Digest string            // SHA-1 of the file, hexadecimal
	Node   string
	Kind   model.GuestKind
	// Raw are a container's lxc.* lines, in the order of the file.
	Raw []pveconf.Prop
	// Rows are all keys, including the changes pending until the next start.
	Rows []pending.Row
}

// AddRawKeys adds a container's lxc.* lines to values. The values of a repeated key are separated by newlines.
func AddRawKeys(values map[string]string, raw []pveconf.Prop) {
	for _, p := range raw {
		if earlier, repeated := values[p.Key]; repeated {
			p.Value = earlier + "\n" + p.Value
		}
		values[p.Key] = p.Value
	}
}

// GuestEdit is a requested change to a guest's configuration.
type GuestEdit struct {
	pending.Edit
	Digest   string // expected digest of the configuration; "" skips the check
	SkipLock bool   // edit even if the guest is locked
	Reassign bool   // the volume in Set is being reassigned from another guest
}

// GuestEdits changes the configurations of this node's guests.
type GuestEdits interface {
	// EditGuest applies the changes that can take effect immediately, hot-plugging them if the guest is running, and
	// records the rest as pending. An error for one key does not undo the other keys.
	EditGuest(ctx context.Context, id model.VMID, e GuestEdit) error
	// BeginEdit does the same as a task.
	BeginEdit(ctx context.Context, id model.VMID, e GuestEdit) (upid string, err error)
}

// CloudInit inspects the cloud-init drives of this node's guests.
type CloudInit interface {
	// CloudInitRows compares a running guest's cloud-init drive with its configuration, by key.
	CloudInitRows(ctx context.Context, id model.VMID) ([]cloudinit.Row, error)
	// CloudInitText returns the generated "user", "network" or "meta" data.
	CloudInitText(ctx context.Context, id model.VMID, kind string) (string, error)
	// RegenerateCloudInit rebuilds the drive from the configuration, as every start does. It refuses a running guest.
	RegenerateCloudInit(ctx context.Context, id model.VMID) error
}
