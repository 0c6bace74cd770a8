package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// What the server needs of high availability, one interface a noun. All of it concerns the whole cluster, except
// HANodes.EndNode and what HAFencing asks of a BMC, which this node does itself.

// Section is one entry of a configuration file such as ha/rules.cfg, as it stands there.
type Section struct {
	Type   string            `json:"type"`
	ID     string            `json:"id"`
	Values map[string]string `json:"values"`
}

// Sections are a file of them.
type Sections struct {
	List   []Section `json:"list"`
	Digest string    `json:"digest"` // SHA-1 of the file, hexadecimal
	// Dropped says of rules by their ID why they have no effect.
	Dropped map[string]string `json:"dropped,omitempty"`
}

// Edit changes one entry, or a file of lines "key: value".
type Edit struct {
	Set    map[string]string
	Delete []string
	// Digest is that of the file which the change is meant for; "" skips the check. Another one is ErrConflict.
	Digest string
}

// DatacenterOptions are the lines of datacenter.cfg that work.
type DatacenterOptions interface {
	Options(ctx context.Context) (values map[string]string, digest string, err error)
	SetOptions(ctx context.Context, e Edit) error
	// GuestTags returns the tags of all guests without asking other nodes.
	GuestTags() map[model.VMID][]string
}

// OptionKeys are the keys of datacenter.cfg that work.
func OptionKeys() []string { return pveconf.DatacenterKeys() }
