// Package vzdump backs up the guests of this node: it captures each one's disks at one instant, has a worker process
// store them, and prunes the guest's older backups. One run is one task, and a node has one run at a time.
//
// Invariant: a run holds a guest's lock only while it backs that guest up, and releases it as soon as HA needs the
// guest. The failure of one guest's backup does not affect the others, and prunes nothing.
//
// Start reading with [Service.Run].
package vzdump
