// Package doctor says what is wrong with a node or a cluster, how bad that is, and what to do: facts in, findings out. Every
// problem that it can find is registered in one table, [Problems], with its sentence and its advice.
//
// It is pure: it probes nothing (internal/agent/node/doctor does) and repairs nothing. What guests need and when they are moved is decided by
// internal/core/health and internal/core/ha, whose verdicts are facts here.
//
// Invariants: a finding is of a registered problem; what could not be looked at is itself a finding, never taken for well. Start
// reading with [Problems], then [Facts] and [Judge].
package doctor
