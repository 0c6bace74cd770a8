package migrate

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// maxRounds limits the entries of a journal, which keeps the first round and the newest ones.
const maxRounds = 100

// Journal records the rounds of a memory copy. The zero value is empty.
type Journal struct {
	Rounds []model.MigrationRound

	open, last Progress
	since      time.Duration
}

// Record adds a sample of the counters. It returns the round that ended with it, if any.
func (j Journal) Record(now time.Duration, phase Phase, p Progress) (Journal, *model.MigrationRound) {
	if p.Round == 0 {
		return j, nil
	}
	before := j.last.Round
	j.last = p
	if before == 0 {
		j.open, j.since = Progress{Round: 1}, now
		return j, nil
	}
	if p.Round == before {
		return j, nil
	}
	return j.close(now, phase, p.Round-1, p)
}

// End closes the open entry when the copy is complete.
func (j Journal) End(now time.Duration, phase Phase) Journal {
	switch n := len(j.Rounds); {
	case j.last.Sent > j.open.Sent:
		j, _ = j.close(now, phase, j.last.Round, j.last)
	case n > 0 && j.last.Round > j.Rounds[n-1].Round: // the final round began and ended since the previous sample
		j.Rounds = slices.Clone(j.Rounds)
		j.Rounds[n-1].LastRound = j.last.Round
	}
	return j
}

// close ends the open entry at round last, and starts the next one at p.
func (j Journal) close(now time.Duration, phase Phase, last int, p Progress) (Journal, *model.MigrationRound) {
	r := model.MigrationRound{
		Round: j.open.Round, Phase: string(phase), Pages: p.Pages - j.open.Pages, Bytes: p.Sent - j.open.Sent,
		DirtyBytesPerSec: p.Dirty, MS: (now - j.since).Milliseconds(), RemainingBytes: p.Remaining,
	}
	if last > r.Round {
		r.LastRound = last
	}
	if len(j.Rounds) == maxRounds {
		j.Rounds = slices.Delete(slices.Clone(j.Rounds), 1, 2)
	}
	j.Rounds = append(slices.Clip(j.Rounds), r)
	j.open, j.since = p, now
	return j, &r
}
