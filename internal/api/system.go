package api

// NodeSystem manages the operating system of this node.
type NodeSystem interface{}
