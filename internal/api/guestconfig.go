package api

import (
	"context"

	"sauh.dev/sauh/internal/core/cloudinit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// GuestConfig is a guest's file, parsed.
type GuestConfig struct {
	Values map[string]string // keys in the file, Proxmox VE form
	Keys   []string          // in the order of the file
	Digest string            // SHA-1 of the file, hexadecimal
	Node   string
	Kind   model.GuestKind
	// Raw are a container's lxc.* lines, in the order of the file.
	Raw []pveconf.Prop
	// Rows are all keys, with what waits for the guest's next start.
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

// GuestEdit is what somebody wants changed of a guest's configuration.
type GuestEdit struct {
	pending.Edit
	Digest   string // of the file that was looked at; "" skips the check
	SkipLock bool   // also while an operation has the guest locked
	Reassign bool   // the volume in Set is being taken from the guest that has it now
}

// GuestEdits changes the configurations of this node's guests.
type GuestEdits interface {
	// EditGuest changes what can be changed at once, also in a machine that runs, and notes the rest for the next start. An error
	// that concerns one key leaves the others changed.
	EditGuest(ctx context.Context, id model.VMID, e GuestEdit) error
	// BeginEdit does the same as a task.
	BeginEdit(ctx context.Context, id model.VMID, e GuestEdit) (upid string, err error)
}

// CloudInit shows what guests of this node are told by the drive that their cloud-init reads.
type CloudInit interface {
	// CloudInitRows compares what a guest that runs was told with its configuration, by key.
	CloudInitRows(ctx context.Context, id model.VMID) ([]cloudinit.Row, error)
	// CloudInitText is one of the texts made from the configuration: "user", "network" or "meta".
	CloudInitText(ctx context.Context, id model.VMID, kind string) (string, error)
	// RemakeCloudInit has the drive say what the configuration says. Each start does that, so a guest that runs is refused.
	RemakeCloudInit(ctx context.Context, id model.VMID) error
}
