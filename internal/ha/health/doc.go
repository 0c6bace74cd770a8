// Package health monitors guests and the resources that they need. [Node] probes storages and checks the uplinks of the
// guests' bridges. [Guest] pings guest agents and follows QEMU's events. Both report the verdict of core/health as a
// state that holds until the next report, not as events.
//
// It takes no action (core/ha does), does not mount or repair anything, and does not monitor clocks.
//
// Invariants: a hung storage never blocks this process or its exit, because only a child process ([Child]) accesses it.
// There is at most one child per storage, even across restarts of this process. Start reading at [Node] and DESIGN.md.
package health
