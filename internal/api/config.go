package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Section is one unparsed entry of a configuration file such as ha/rules.cfg.
type Section struct {
	Type   string            `json:"type"`
	ID     string            `json:"id"`
	Values map[string]string `json:"values"`
}

// Sections are the entries of one configuration file.
type Sections struct {
	List   []Section `json:"list"`
	Digest string    `json:"digest"` // SHA-1 of the file, hexadecimal
	// Dropped maps the ID of each rule that has no effect to the reason.
	Dropped map[string]string `json:"dropped,omitempty"`
}

// Edit is a change to one section, or to a file of "key: value" lines.
type Edit struct {
	Set    map[string]string
	Delete []string
	// Digest is the expected digest of the file; "" skips the check. A mismatch is ErrConflict.
	Digest string
}

// DatacenterOptions reads and edits the supported options of datacenter.cfg.
type DatacenterOptions interface {
	Options(ctx context.Context) (values map[string]string, digest string, err error)
	SetOptions(ctx context.Context, e Edit) error
	// GuestTags returns the tags of all guests without asking other nodes.
	GuestTags() map[model.VMID][]string
}

// OptionKeys returns the supported keys of datacenter.cfg.
func OptionKeys() []string { return pveconf.DatacenterKeys() }
