// Package tasklog publishes the start and end of this node's tasks in the store, so that event streams on every node
// can report them.
package tasklog
