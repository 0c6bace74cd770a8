// Package fencing establishes that another node has stopped. [Heartbeats] exchanges heartbeats with the other nodes and
// raises an alarm if a guest runs twice; [Fencer] operates and tests the fence devices.
package fencing
