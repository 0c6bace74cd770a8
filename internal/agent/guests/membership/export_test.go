package membership

// These give the package's external tests, which use the agenttest fixture, access to its internals.

type JoinSecret = joinSecret
