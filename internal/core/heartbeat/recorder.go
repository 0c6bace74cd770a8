package heartbeat

import (
	"cmp"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// steadyBytes is the part of a datagram reserved for unchanged runs, so that they are announced however many others
// change.
const steadyBytes = claimBytes / 4

// Recorder turns samples of a node's running guests into claims, the statements in its heartbeats that it ran a guest
// during some period. The zero value is ready. It is not safe for concurrent use.
type Recorder struct {
	sampled time.Duration // time of the last sample; 0 before the first
	runs    []*ownRun
	beat    uint64
}

type ownRun struct {
	Claim
	reportedSince time.Duration // Since as the caller gave it
	announced     uint64        // the last heartbeat that included it
}

// Sample records which guests are running. at must be the time of the query on the node's clock, not of its response,
// so that a node that is paused in between claims too little rather than too much. A guest whose Since is after at
// waits for the next sample. A new run never starts before the previous sample.
func (r *Recorder) Sample(at time.Duration, running []Guest) {
	at = at.Truncate(time.Millisecond)
	floor := r.sampled
	if r.sampled == 0 || at-r.sampled > MaxGap {
		floor = at // there is no recent sample
		r.endAll()
	}
	seen := make(map[model.VMID]Guest, len(running))
	for _, g := range running {
		if g.Since <= at {
			seen[g.VMID] = g
		}
	}
	for _, run := range r.runs {
		if run.Ended {
			continue
		}
		g, ok := seen[run.VMID]
		// A different epoch (the node's fencing counter), revision or start time means a different run.
		if !ok || g.Epoch != run.Epoch || g.Revision != run.Revision || g.Since != run.reportedSince {
			run.Ended = true
			continue
		}
		run.Until = at
		delete(seen, run.VMID)
	}
	for _, g := range seen {
		r.runs = append(r.runs, newRun(g, at, floor))
	}
	r.runs = slices.DeleteFunc(r.runs, func(run *ownRun) bool { return run.Ended && at-run.Until > AnnounceEndedFor })
	r.sampled = at
}

func newRun(g Guest, at, floor time.Duration) *ownRun {
	since := max(g.Since, floor)
	if g.Since == 0 {
		since = at
	}
	since = (since + time.Millisecond - 1).Truncate(time.Millisecond) // rounded up, to never claim too much
	return &ownRun{VMID: g.VMID, Epoch: g.Epoch, Revision: g.Revision, Since: since, Until: at, reportedSince: g.Since}
}

func (r *Recorder) endAll() {
	for _, run := range r.runs {
		run.Ended = true
	}
}

// Sampled returns the time of the last sample.
func (r *Recorder) Sampled() time.Duration { return r.sampled }

// All returns all claims, including ended ones, in no particular order.
func (r *Recorder) All() []Claim {
	claims := make([]Claim, len(r.runs))
	for i, run := range r.runs {
		claims[i] = run.Claim
	}
	return claims
}

// NextClaims returns the claims for the next heartbeat, as many as fit into a datagram. Runs that began or ended within
// AnnounceEndedFor come first, and within each group those that have waited longest.
func (r *Recorder) NextClaims() []Claim {
	r.beat++
	slices.SortFunc(r.runs, func(a, b *ownRun) int {
		return cmp.Or(cmp.Compare(a.announced, b.announced), cmp.Compare(a.VMID, b.VMID), cmp.Compare(a.Since, b.Since))
	})
	var claims []Claim
	free := claimBytes
	add := func(changed bool, reserve int) {
		for _, run := range r.runs {
			size := claimSize(run.Claim, r.sampled)
			if run.announced == r.beat || r.changed(run) != changed || free-size < reserve {
				continue
			}
			free -= size
			claims = append(claims, run.Claim)
			run.announced = r.beat
		}
	}
	add(true, steadyBytes)
	add(false, 0)
	add(true, 0)
	return claims
}

func (r *Recorder) changed(run *ownRun) bool {
	return run.Ended || r.sampled-run.Since <= AnnounceEndedFor
}
