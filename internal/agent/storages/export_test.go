package storages

// These give the package's external tests, which use the agenttest fixture, access to its internals.

var BesideOthers = besideOthers

var SameVolumes = sameVolumes
