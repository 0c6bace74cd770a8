//go:build room && breaks

package labtest

import (
	"maps"
	"slices"
	"testing"
)

// Every fault in every phase that a migration can be caught in, each in its own lab.
func TestAGuestSurvivesEveryBlowToItsMigration(t *testing.T) {
	for _, phase := range phases() {
		for _, fault := range slices.Sorted(maps.Keys(breaks())) {
			b := blow{phase, fault}
			t.Run(b.String(), b.strike)
		}
	}
}

// phases in which a migration can be caught: the others last for milliseconds.
func phases() []string {
	return []string{"prepare", "disks", "precopy", "switchover", "ownership", "postcopy"}
}
