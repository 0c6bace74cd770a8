// Package backupjobs keeps jobs.cfg, runs the backup jobs and reports the results of all backup runs. It backs up
// nothing itself.
//
// One node, the job's planner, watches its schedule. When the job is due, it writes into the job's plan which node
// backs up which guests, and which one adds the cluster's configuration. Any node can do the same to run the job now.
// Each node then starts its part, and keeps its own record of the progress. The planner reports the nodes that do not,
// and another node takes its place when it is offline.
//
// Invariant: a node records a part in the store before it starts it. So no part runs twice or without quorum, and the
// next agent reports a part that a crash has interrupted.
//
// Start reading with [Service.Run]. The decisions are in core/vzdump, at Plan.
package backupjobs
