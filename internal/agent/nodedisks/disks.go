// Package nodedisks creates and removes ZFS pools, volume groups and file systems on the unused disks of this node.
package nodedisks

import (
	"sauh.dev/sauh/internal/agent/storages"
	"sauh.dev/sauh/internal/agent/task"
)

// Deps are the dependencies of [Disks].
type Deps struct {
	Node     string
	Tasks    *task.List
	Storages *storages.Service
}

// Disks implements api.NodeDisks.
type Disks struct{ Deps }

// New returns the disks of this node.
func New(d Deps) *Disks { return &Disks{d} }
