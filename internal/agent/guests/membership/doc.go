// Package membership creates a cluster, admits nodes that present a join key, and removes nodes. A node that is
// interrupted while it joins or leaves completes or undoes the step after a restart.
package membership
