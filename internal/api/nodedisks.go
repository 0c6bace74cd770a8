package api

// NodeDisks manages the physical disks of this node.
type NodeDisks interface{}
