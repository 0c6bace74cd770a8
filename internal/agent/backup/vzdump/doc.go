// Package vzdump backs up the guests of this node: it captures each one, has a worker store it, and prunes its older
// backups. One run is one task, and a node has one run at a time.
//
// Invariant: a run holds a guest only while it backs that guest up, and gives way to HA at once. The failure of one
// guest's backup does not affect the others, and prunes nothing.
//
// Start reading with [Service.Run].
package vzdump
