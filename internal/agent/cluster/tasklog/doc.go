// Package tasklog publishes this node's tasks in the store: their starts and ends, so that event streams on every node
// can report them, and bounded copies of their logs, which the other nodes serve while this one is down.
package tasklog
