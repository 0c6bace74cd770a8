package testutil

import "runtime"

// Allocated is how many bytes the process allocates while f runs: a measure of work that does not depend on the
// machine's speed. Do not use it in a parallel test.
func Allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}
