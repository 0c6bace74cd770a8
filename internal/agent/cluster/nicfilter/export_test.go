package nicfilter

import (
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// These give the package's external tests, which use the agenttest fixture, access to its internals.
func (f *Filter) Arrived() *map[model.VMID]time.Time { return &f.arrived }
