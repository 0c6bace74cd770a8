// Package lab runs a test cluster on one Linux host. Each node has its own processes, mounts, NICs, hostname, cgroups
// and watchdog, so the production code runs unchanged and can lose power or network at any time.
//
// The lab is not a simulation (see package sim), and production code does not import it. The probe guest is in
// lab/guest, and the watchdog device in lab/watchdog.
//
// Invariant: all of a lab belongs to one pid namespace and one cgroup, so [Down] can remove it even after a crash. The
// lab creates no interface, mount or named namespace on the host. DESIGN.md has the details. Start reading at [Config],
// [Up] and [Lab]; supervisor.go is the supervisor, and boot.go is a node's pid 1.
package lab
