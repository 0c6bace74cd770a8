// Package state reads and edits the cluster state in the store: guest configurations, section files, the list of nodes
// and HA records. Every edit is a compare-and-swap on the revision that was read. The components of the agent share it;
// it starts nothing and depends on none of them.
package state
