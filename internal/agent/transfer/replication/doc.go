// Package replication runs the replication jobs of this node's guests ([Scheduler]) and receives the replicas of other
// nodes' guests ([Replicas]). Package snapsync transfers the data.
package replication
