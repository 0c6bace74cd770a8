// Package inventory lists the cluster's guests with their configuration and status. It asks the other nodes for the
// status of their guests and caches the rows until something changes.
package inventory
