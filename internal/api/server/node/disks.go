package node

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Disks serves a node's physical disks and the pools on them.
type Disks struct{}

// NewDisks returns a handler that uses the given dependencies.
func NewDisks(_ api.NodeDisks) *Disks { return &Disks{} }

// Routes returns the routes that h serves.
func (h *Disks) Routes() []rest.Route { return nil }
