// Package nodeconfig defines the node's local files: agent.json, the membership record, and the paths of its state and
// runtime directories.
package nodeconfig
