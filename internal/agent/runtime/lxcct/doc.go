// Package lxcct is the guest runtime for LXC containers. It turns a configuration into an [lxc.Spec], connects the
// NICs, and implements the API's operations inside a running container.
//
// Package lifecycle decides whether a container may start; this package knows nothing about ownership or fencing. Start
// reading with [Runtime].
package lxcct
