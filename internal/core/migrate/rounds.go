package migrate

import (
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// maxRounds bounds what is kept of a migration: the first round and the newest ones.
const maxRounds = 100

// Journal is how a memory was copied, round by round. The zero value is empty.
type Journal struct {
	Rounds []model.MigrationRound

	open, last Progress
	since      time.Duration
}

// Note takes one look at the counters. It returns the round that ended with it, if one did.
func (j Journal) Note(now time.Duration, phase Phase, p Progress) (Journal, *model.MigrationRound) {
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

// End closes what is still open when the copy is over.
func (j Journal) End(now time.Duration, phase Phase) Journal {
	switch n := len(j.Rounds); {
	case j.last.Sent > j.open.Sent:
		j, _ = j.close(now, phase, j.last.Round, j.last)
	case n > 0 && j.last.Round > j.Rounds[n-1].Round: // the final round began and ended since the previous look
		j.Rounds = slices.Clone(j.Rounds)
		j.Rounds[n-1].LastRound = j.last.Round
	}
	return j
}

// close ends the entry that is open with round last; the next begins with p.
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
