package node

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// System serves a node's services, clock, hosts file, journal and packages.
type System struct{}

// NewSystem returns a handler that uses the given dependencies.
func NewSystem(_ api.NodeSystem) *System { return &System{} }

// Routes returns the routes that h serves.
func (h *System) Routes() []rest.Route { return nil }
