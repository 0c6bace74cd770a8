package api

import (
	"context"

	"sauh.dev/sauh/internal/core/doctor"
)

// Doctor looks at this node.
type Doctor interface {
	// Examine returns within some seconds, whatever hangs.
	Examine(ctx context.Context) doctor.Node
}

// Examination is what is wrong with a node or the cluster.
type Examination struct {
	Findings []doctor.Finding `json:"findings"` // the worst first
	// Nodes is what the nodes saw that were looked at.
	Nodes []doctor.Node `json:"nodes"`
}
