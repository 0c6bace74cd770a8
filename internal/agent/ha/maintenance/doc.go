// Package maintenance takes this node out of service: [Drain] migrates its guests away, and [Shutdown] reboots or
// powers it off in an order that needs no fencing.
package maintenance
