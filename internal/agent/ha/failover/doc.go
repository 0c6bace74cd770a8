// Package failover starts the guests of a failed node from their replicas, and turns that node's old disks into
// replicas when it returns.
package failover
