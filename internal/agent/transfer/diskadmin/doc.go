// Package diskadmin offers snapshots, clones, templates, disk moves and hibernation as tasks that hold the guest lock,
// and recovers operations that were interrupted. Package disks implements the operations.
package diskadmin
