package api

import (
	"context"

	"sauh.dev/sauh/internal/core/doctor"
)

// Doctor runs the health checks of `sauh doctor` on this node.
type Doctor interface {
	// Examine returns within a few seconds, even if a check hangs.
	Examine(ctx context.Context) doctor.Node
}

// Examination lists the problems found on a node or in the cluster.
type Examination struct {
	Findings []doctor.Finding `json:"findings"` // most severe first
	// Nodes are the observations of each examined node.
	Nodes []doctor.Node `json:"nodes"`
}
