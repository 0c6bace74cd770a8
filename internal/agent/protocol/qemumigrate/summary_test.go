package qemumigrate

import (
	"fmt"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

func TestStatusAndLogAccountForEveryRoundAndTheDowntime(t *testing.T) {
	for name, timing := range map[string]qmptest.Timing{
		"slow rounds":                {Round: 350 * time.Millisecond, Rounds: 3},
		"instant rounds":             {Rounds: 5},
		"store is quicker than QEMU": {Round: time.Millisecond, Rounds: 2, Slack: 100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inSimCluster(t, func(w *simCluster) {
				w.qemus.SetTiming(timing)
				var last model.Progress
				var rounds []model.MigrationRound
				w.progress = func(p model.Progress, now []model.MigrationRound) { last, rounds = p, now }
				w.migrate(w.ctx)
				testutil.Must(t, <-w.result)
				next := 1
				for _, r := range rounds {
					if r.Round != next {
						t.Errorf("round %d is missing from %+v", next, rounds)
					}
					if !w.logged(fmt.Sprintf("round %d", r.Round)) {
						t.Errorf("round %d is missing from the log", r.Round)
					}
					next = max(r.Round, r.LastRound) + 1
				}
				if last.Round == 0 || next-1 != last.Round {
					t.Errorf("the progress shows %d rounds, the status %+v", last.Round, rounds)
				}
				if want := fmt.Sprintf("rounds: %d; downtime: %d ms", last.Round, last.DowntimeMS); !w.logged(want) {
					t.Errorf("the log lacks %q", want)
				}
			})
		})
	}
}
