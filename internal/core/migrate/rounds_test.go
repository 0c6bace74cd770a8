package migrate

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

func TestRoundsBetweenTwoSamplesShareAnEntry(t *testing.T) {
	s := Source{Phase: PhaseOwnership} // which only keeps the journal
	for i, p := range []Progress{
		{Round: 1, Sent: 10, Remaining: 900},
		{Round: 3, Sent: 1000, Remaining: 50},
		{Round: 4, Sent: 1050},
	} {
		s, _ = s.record(time.Duration(i)*time.Second, p)
	}
	s.Journal = s.Journal.End(2*time.Second, PhaseSwitchover)
	want := []model.MigrationRound{
		{Round: 1, LastRound: 2, Phase: "ownership", Bytes: 1000, RemainingBytes: 50, MS: 1000},
		{Round: 3, LastRound: 4, Phase: "ownership", Bytes: 50, MS: 1000},
	}
	if diff := cmp.Diff(want, s.Journal.Rounds); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"round 4: included in the figures above"}, s.FinalRounds()); diff != "" {
		t.Error(diff)
	}
}
