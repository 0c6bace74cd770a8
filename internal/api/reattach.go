package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// GuestReattach restores to this node's guests the configuration lines, such as CDs and unused volumes, that were
// dropped ("left behind") when the guests were recovered from a failed node.
type GuestReattach interface {
	// LeftBehind reports what Reattach would do with each dropped line.
	LeftBehind(ctx context.Context, id model.VMID) ([]Reattachment, error)
	// Reattach attaches the lines that can be attached now, and returns all that were selected. It fails if none can.
	Reattach(ctx context.Context, id model.VMID, r ReattachRequest) ([]Reattachment, error)
}

// ReattachRequest selects dropped lines.
type ReattachRequest struct {
	// Only is a key or a volume; "" selects all lines.
	Only string
	// Discard drops the lines from the report instead. No volume is deleted.
	Discard bool
	// Allow checks the permissions for the equivalent edit of the configuration. A discarded disk has the value "".
	Allow func(set map[string]string) error
}

// Reattachment is the outcome for one dropped line.
type Reattachment struct {
	Node   string `json:"node"`
	Key    string `json:"key"`
	Volume string `json:"volume"`
	// As is the key that the volume gets. It is "" if the line is blocked or discarded.
	As string `json:"as,omitempty"`
	// Note says why the key differs from the original, that the change is pending, or how to delete a discarded volume.
	Note string `json:"note,omitempty"`
	// Blocked says why the line cannot be attached now, and what to do.
	Blocked string `json:"blocked,omitempty"`
}
