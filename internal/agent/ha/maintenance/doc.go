// Package maintenance takes this node out of service: [Drain] migrates its guests away, and [Shutdown] reboots or
// powers it off gracefully, so that it need not be fenced.
package maintenance
