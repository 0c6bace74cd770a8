// Package nodesystem reports and changes the services, clock, hosts file, journal and packages of this node.
package nodesystem

import (
	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/agent/task"
)

// Deps are the dependencies of a [System].
type Deps struct {
	Node  string
	Paths nodeconfig.Paths
	Tasks *task.List
}

// System implements api.NodeSystem.
type System struct{ Deps }

// New returns the system of this node.
func New(d Deps) *System { return &System{d} }
