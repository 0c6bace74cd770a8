// Package guest holds what all kinds of guests share on a node: the [Runtime] interface, the [Table] of running guests,
// the per-guest [Locks], memory admission, hook scripts, and the [Protector], which puts HA-managed guests under the
// guard. It imports no hypervisor package. Start reading at runtime.go.
package guest
