// Package testutil holds what tests in many packages share. Only tests and test suites import it.
package testutil

import "testing"

// SlowPrefix starts the skip message of a test that Slow left out. The test runner counts these skips separately from
// those caused by a missing prerequisite.
const SlowPrefix = "runs in make test-full: "

// Slow skips the test under `go test -short`, which is how `make test` runs. `make test-full` runs it. The reason says
// what makes the test slow, for example "boots a virtual machine".
func Slow(t testing.TB, reason string) {
	t.Helper()
	if testing.Short() {
		t.Skip(SlowPrefix + reason)
	}
}
