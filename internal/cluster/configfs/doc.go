// Package configfs mounts the cluster's replicated configuration as a FUSE file system, like Proxmox VE's pmxcfs.
//
// It runs in the agent (Sauh's per-node daemon) and serves reads from the agent's cache of the store (the cluster's
// etcd). It buffers writes, and commits a file when it is closed. The [Changer], which the agent implements, validates
// and applies each change.
//
// Invariants: a read never contacts the store or waits for a write. close(2) returns the result of the change. A file
// is never committed half written, unless several programs take turns writing to one descriptor.
//
// DESIGN.md describes the source of each file and the meaning of each error. Start reading at [Serve], then dir.go and
// file.go.
package configfs
