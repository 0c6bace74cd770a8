// Package sys wraps the operating system: starting programs, mounts, namespaces, cgroups and raw system calls.
//
// It is thin: each function performs one kernel operation, and its errors name the operation and the object. Policy
// belongs to the callers.
//
// Invariant: the package keeps no state between calls, except for the file descriptors that a caller holds and closes.
// Files are named after their subject, such as cgroup.go, watchdog.go and boottime.go.
package sys
