// Package lxcct is the guest runtime for LXC containers. It turns a configuration into an [lxc.Spec], connects the
// NICs, and serves what the API does inside a running container.
//
// It sits below the start path, and knows nothing about ownership, leases or the guard. Start reading with [Runtime].
package lxcct
