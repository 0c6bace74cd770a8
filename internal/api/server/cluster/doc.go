// Package cluster serves the cluster-wide endpoints for membership, datacenter options, health checks and the event
// stream.
package cluster
