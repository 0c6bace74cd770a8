//go:build lab && breaks

package labtest

import (
	"maps"
	"slices"
	"testing"
)

// Injects every fault in every phase in which a migration can be held, each in its own lab.
func TestGuestSurvivesEveryMigrationFault(t *testing.T) {
	for _, phase := range phases() {
		for _, fault := range slices.Sorted(maps.Keys(faultInjectors())) {
			b := migrationFault{phase, fault}
			t.Run(b.String(), b.inject)
		}
	}
}

// phases returns the phases in which a migration can be held. The others last only milliseconds.
func phases() []string {
	return []string{"prepare", "disks", "precopy", "switchover", "ownership", "postcopy"}
}
