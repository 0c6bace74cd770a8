package sim

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/lease"
)

// `sauh cluster recover` starts a new generation (incarnation) of a cluster with its own store, so several stores can
// exist at once, which the main simulation does not model. This one reduces each store with its nodes to a side that
// starts every guest as soon as core/generation lets it. The sides never communicate, and the checks before a recovery
// are left out, so only two kinds of files on the storage keep them apart: each generation's marker, which claims the
// storage, and a node's fence marker, which tells it that it was fenced and holds its new epoch (fencing counter).

type recoveryBug string

const (
	noStartCheck     recoveryBug = "a start does not read the markers"
	noPolling        recoveryBug = "a node with running guests does not poll"
	noSettling       recoveryBug = "a new generation does not wait"
	noFenceCheck     recoveryBug = "frozen guests resume without checking the fence marker"
	fenceAfterClaims recoveryBug = "a takeover reads the markers before it writes the fence marker"
)

const (
	recoveryGuests = 3 // guest 0 is frozen on the survivor
	frozenEpoch    = 7
)

type recoveryWorld struct {
	engine
	bug    recoveryBug
	timing generation.Timing
	sides  []*side

	claims map[int64]generation.Marker // on the storage
	fenced uint64                      // the survivor's fence marker
	// diverged means that guest 0 has run elsewhere, so the frozen process's memory no longer matches the disk.
	diverged  bool
	resumed   bool
	violation string
}

type side struct {
	w       *recoveryWorld
	own     generation.Generation
	agent   process
	seen    time.Duration // when the agent first saw its marker; 0 if it has not
	yielded bool
	frozen  bool
	runs    [recoveryGuests]bool
}

// io runs one request to the storage: it takes effect after a delay, and its response arrives after another.
func (s *side) io(effect, then func()) {
	w, incarnation := s.w, s.agent.incarnation
	w.after(w.rng.between(0, w.timing.Poll/5), nil, func() {
		effect()
		w.after(w.rng.between(0, w.timing.Poll/5), &s.agent, func() {
			if s.agent.incarnation == incarnation {
				then()
			}
		})
	})
}

// step is recovery.Watcher.step.
func (s *side) step(then func(usable bool)) {
	w := s.w
	var markers []generation.Marker
	var seenFor time.Duration
	if s.seen != 0 {
		seenFor = w.now - s.seen
	}
	read := func() {
		for _, number := range slices.Sorted(maps.Keys(w.claims)) {
			markers = append(markers, w.claims[number])
		}
	}
	s.io(read, func() {
		switch step, _ := w.timing.Judge(s.own, markers, seenFor); step {
		case generation.Yield:
			s.yielded, s.frozen = true, false
			w.after(w.rng.between(0, w.timing.Poll/5), nil, func() { s.runs = [recoveryGuests]bool{} })
			then(false)
		case generation.Claim, generation.Settle:
			m := generation.Marker{Generation: s.own, Settled: step == generation.Settle || w.bug == noSettling}
			s.io(func() { w.claims[s.own.Number] = m }, func() { s.seen = w.now; then(m.Settled) })
		case generation.Wait:
			if s.seen == 0 {
				s.seen = w.now
			}
			then(false)
		case generation.Use:
			then(true)
		}
	})
}

func (s *side) poll() {
	if s.w.bug != noPolling {
		s.step(func(bool) {})
		s.w.after(s.w.timing.Poll, &s.agent, s.poll)
	}
}

func (s *side) run(id int) {
	if s.yielded {
		return
	}
	for _, other := range s.w.sides {
		if other != s && other.runs[id] {
			s.w.violation = fmt.Sprintf("at %v, guest %d runs in generations %d and %d",
				s.w.now, id, other.own.Number, s.own.Number)
		}
	}
	s.runs[id] = true
}

// start repeats the start of a guest until it runs.
func (s *side) start(id int) {
	w := s.w
	if s.yielded || s.runs[id] {
		return
	}
	launch := func(usable bool) {
		if !usable && w.bug != noStartCheck {
			w.after(time.Second, &s.agent, func() { s.start(id) })
			return
		}
		w.after(w.rng.between(0, 3*time.Second), &s.agent, func() {
			w.diverged = w.diverged || id == 0 && !s.yielded
			s.run(id)
		})
	}
	fence := func() { w.fenced = frozenEpoch + 1 }
	switch {
	case id != 0 || s.own.Number != 0:
		s.step(launch)
	case w.bug == fenceAfterClaims:
		s.step(func(usable bool) {
			if launch(usable); usable {
				w.after(w.rng.between(0, 3*time.Second), nil, fence)
			}
		})
	default:
		s.io(fence, func() { s.step(launch) })
	}
}

func (s *side) activate() {
	s.poll()
	for id := range recoveryGuests {
		s.w.after(s.w.rng.between(0, 15*time.Second), &s.agent, func() { s.start(id) })
	}
}

// takeOver is recovery.Watcher.TakeOver, followed by the first renewal.
func (s *side) takeOver() {
	w := s.w
	var fenced uint64
	s.step(func(bool) {
		s.step(func(bool) {
			s.io(func() { fenced = w.fenced }, func() {
				if s.frozen && (generation.MayResume(frozenEpoch, fenced) || w.bug == noFenceCheck) {
					if w.resumed = true; w.diverged {
						w.violation = fmt.Sprintf("at %v, guest 0 resumes after it has run elsewhere", w.now)
					}
					s.run(0)
				}
				s.frozen = false
				s.activate()
			})
		})
	})
}

// simulateRecovery recovers the survivor after a minute. The lost nodes return at any time before or after that, and
// the cluster may also be restored on yet another machine.
func simulateRecovery(seed uint64, bug recoveryBug) (w *recoveryWorld, alone bool) {
	w = &recoveryWorld{bug: bug, claims: map[int64]generation.Marker{}}
	w.rng = newRNG(seed)
	profile, _ := lease.Profile([]string{lease.ProfileDefault, lease.ProfileFast, lease.ProfileSlow}[w.rng.n(3)])
	w.timing = generation.TimingOf(profile)
	add := func(at time.Duration, own generation.Generation, begin func(*side)) *side {
		s := &side{w: w, own: own}
		w.sides = append(w.sides, s)
		w.at(at, nil, func() { s.agent.begin(); begin(s) })
		return s
	}
	first := generation.Next("n1", 60, generation.Generation{}, frozenEpoch)
	survivor := add(time.Minute, first, (*side).takeOver)
	survivor.frozen = true
	if w.rng.chance(30) { // its agent crashes, and repeats the takeover from the journal
		w.at(time.Minute+w.rng.between(1, w.timing.Poll/2), nil, func() {
			if survivor.frozen {
				survivor.agent.begin()
				survivor.seen = 0
				survivor.takeOver()
			}
		})
	}
	alone = w.rng.chance(20)
	returns := w.rng.between(30*time.Second, 2*time.Minute)
	if alone { // without quorum they start nothing
		add(returns, generation.Generation{}, (*side).poll)
	} else {
		add(returns, generation.Generation{}, (*side).activate)
	}
	if w.rng.chance(20) {
		at := w.rng.between(61*time.Second, 2*time.Minute)
		add(at, generation.Next("n4", int64(at/time.Second), generation.Generation{}, 0), (*side).activate)
		alone = false
	}
	for w.violation == "" && w.step(5*time.Minute) {
	}
	return w, alone
}

const recoverySeeds = 1000

func TestRecoveredClusterNeverSharesGuestWithReturningNodes(t *testing.T) {
	for seed := range uint64(recoverySeeds) {
		w, alone := simulateRecovery(seed, "")
		if w.violation != "" {
			t.Fatalf("seed %d: %s", seed, w.violation)
		}
		if alone && !w.resumed {
			t.Fatalf("seed %d: the survivor's guest was restarted although no node took it over", seed)
		}
		newest := slices.MaxFunc(w.sides, func(a, b *side) int { return int(a.own.Number - b.own.Number) })
		for _, s := range w.sides {
			if s == newest && slices.Contains(s.runs[:], false) ||
				s != newest && (!s.yielded || slices.Contains(s.runs[:], true)) {
				t.Fatalf("seed %d: generation %d ends with guests %v, and yielded is %v",
					seed, s.own.Number, s.runs, s.yielded)
			}
		}
	}
}

func TestEachPlantedRecoveryBugCausesViolation(t *testing.T) {
	for _, bug := range []recoveryBug{noStartCheck, noPolling, noSettling, noFenceCheck, fenceAfterClaims} {
		found := false
		for seed := uint64(0); seed < 10*recoverySeeds && !found; seed++ {
			w, _ := simulateRecovery(seed, bug)
			found = w.violation != ""
		}
		if !found {
			t.Errorf("no violation is found if %s", bug)
		}
	}
}
