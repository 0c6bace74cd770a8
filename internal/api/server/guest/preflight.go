package guest

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
)

// Preflight serves the preconditions of a migration.
type Preflight struct{}

// NewPreflight returns a handler that uses the given dependencies.
func NewPreflight(_ api.MigrationChecks, _ rest.OwnerCheck) *Preflight { return &Preflight{} }

// Routes returns the routes that h serves.
func (h *Preflight) Routes() []rest.Route { return nil }
