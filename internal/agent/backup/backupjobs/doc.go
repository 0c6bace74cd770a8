// Package backupjobs manages jobs.cfg, runs the backup jobs and reports the results of all backup runs. It backs up
// nothing itself.
//
// One node, the job's planner, watches the job's schedule. When the job is due, the planner writes a plan to the store
// (the cluster's etcd). The plan divides the run into parts, one per node: the guests that the node backs up, and on
// one node the cluster's configuration. Any node can write such a plan to run the job now. Each node then starts its
// part, and keeps its own progress record. The planner reports the nodes that fail to start theirs. If the planner is
// offline, another node takes over.
//
// Invariant: a node records a part in the store before it starts it. So no part runs twice or without quorum, and after
// a crash the restarted agent reports the interrupted part.
//
// Start reading with [Service.Run]. The decisions are in core/vzdump, at Plan.
package backupjobs
