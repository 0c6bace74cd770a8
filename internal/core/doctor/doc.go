// Package doctor turns facts about a node or a cluster into findings: what is wrong, how severe it is, and how to fix
// it. Every problem that it can find is registered in one table, [Problems], with its summary and remedy.
//
// It is pure: it probes nothing (internal/agent/node/doctor does) and repairs nothing. Packages core/health and core/ha
// decide what guests need and when they are recovered; their verdicts are inputs here.
//
// Invariants: every finding refers to a registered problem, and a check that could not run is itself a finding, never a
// pass. Start reading at [Problems], then [Facts] and [Evaluate].
package doctor
