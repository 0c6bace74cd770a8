package haadmin

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var CheckTolerance = checkTolerance

var NodeState = nodeState
