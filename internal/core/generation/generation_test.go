package generation

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/lease"
)

// A generation is one incarnation of a cluster: each recovery or restore starts a new one. Its first epoch (a node's
// fencing counter) must exceed all earlier ones.
func TestNewGenerationOutranksKnownOnesDespiteWrongClock(t *testing.T) {
	old := Generation{Number: 1_800_000_000, Node: "n9"}
	for _, unix := range []int64{-5, 0, old.Number, old.Number + 100} {
		epoch := old.FirstEpoch() + 7_000_000
		if g := Next("n1", unix, old, epoch); !g.After(old) || old.After(g) || g.FirstEpoch() <= epoch {
			t.Errorf("at %d: %+v", unix, g)
		}
	}
}

// A marker is the file with which a generation claims a shared storage.
func TestStorageIsUsedOnlyByNewestEstablishedGeneration(t *testing.T) {
	timing := TimingOf(lease.DefaultParams())
	first, own, rival := Generation{Number: 5, Node: "n3"}, Generation{Number: 9, Node: "n1"},
		Generation{Number: 9, Node: "n2"}
	for name, c := range map[string]struct {
		own     Generation
		markers []Marker
		seenFor time.Duration
		want    Step
	}{
		"never recovered":      {Generation{}, nil, 0, Use},
		"recovered elsewhere":  {Generation{}, []Marker{{first, false}}, 0, Yield},
		"unclaimed":            {own, nil, time.Hour, Claim},
		"claimed earlier only": {own, []Marker{{first, true}}, time.Hour, Claim},
		"just claimed":         {own, []Marker{{own, false}, {first, true}}, timing.Settle - 1, Wait},
		"claimed long enough":  {own, []Marker{{own, false}}, timing.Settle, Settle},
		"settled":              {own, []Marker{{first, false}, {own, true}}, 0, Use},
		"same second":          {own, []Marker{{rival, false}, {own, true}}, 0, Yield},
		"same second, winner":  {rival, []Marker{{own, true}}, 0, Claim},
	} {
		got, newest := timing.Judge(c.own, c.markers, c.seenFor)
		if got != c.want || newest.After(c.own) != (got == Yield) {
			t.Errorf("%s: got step %d and %+v, want step %d", name, got, newest, c.want)
		}
	}
}
