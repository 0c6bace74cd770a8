// Package guest holds what all kinds of guests share on a node: the [Runtime] interface, the [Table] of running guests,
// the per-guest [Locks], memory admission, hook scripts, and the [Protector], which registers HA-managed guests with
// the guard (the node's self-fencing daemon). It imports no hypervisor package. Start reading at runtime.go.
package guest
