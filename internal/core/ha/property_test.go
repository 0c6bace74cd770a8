package ha_test

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// countingWorld is a world that counts events, so that the test can check its coverage.
type countingWorld struct {
	*world
	late                                          []ha.Action // already executed, and delivered a second time
	fences, recoveries, cleared, commits, refused int
	early, handovers                              int // fencings before lease expiry, and handovers
}

// execute checks, at the moment when an action commits, that it was allowed.
func (w *countingWorld) execute(rt *rapid.T, a ha.Action, commit func() bool) {
	before := w.store.kv
	committed := commit()
	if !committed {
		w.refused++
		return
	}
	switch a := a.(type) {
	case ha.FenceNode:
		w.fences++
		if m := w.machine(a.Node); !m.off && w.now < m.deadline {
			rt.Fatalf("%s was fenced at %s, but its lease lasts until %s", a.Node, w.now, m.deadline)
		} else if w.now < m.deadline {
			w.early++
		}
	case ha.Recover:
		w.recoveries++
		from := before[model.LivePrefix+a.From]
		if !from.value.(model.Live).Fenced || from.revision != a.LiveRevision {
			rt.Fatalf("%s was recovered from %s, which was not fenced at revision %d: %+v",
				a.VMID.SID(), a.From, a.LiveRevision, from)
		}
		if w.machine(a.From).executes(a.VMID, w.now) {
			rt.Fatalf("%s was recovered from %s while still running there", a.VMID.SID(), a.From)
		}
	case ha.ClearIntent:
		w.cleared++
	case ha.Handover:
		w.handovers++
		if w.machine(a.From).executes(a.VMID, w.now) {
			rt.Fatalf("%s was handed over by %s while still running there", a.VMID.SID(), a.From)
		}
	}
}

func (w *countingWorld) answerNext(rt *rapid.T, d *managerAgent) {
	if len(d.queue) == 0 {
		return
	}
	i := rapid.IntRange(0, len(d.queue)-1).Draw(rt, "action")
	a := d.queue[i]
	if rapid.IntRange(0, 3).Draw(rt, "twice") == 0 {
		w.late = append(w.late, a)
	}
	w.execute(rt, a, func() bool {
		before := w.store.revision
		w.answer(d, i)
		return w.store.revision != before
	})
}

func (w *countingWorld) actions() map[string]func(*rapid.T) {
	node := func(rt *rapid.T) *machine { return rapid.SampledFrom(w.machines).Draw(rt, "node") }
	guest := func(rt *rapid.T) model.VMID { return rapid.SampledFrom(w.guests).Draw(rt, "guest") }
	anyManager := func(rt *rapid.T) *managerAgent { return rapid.SampledFrom(w.managers).Draw(rt, "manager") }
	return map[string]func(*rapid.T){
		"": func(rt *rapid.T) {
			if s := w.violation(); s != "" {
				rt.Fatal(s)
			}
		},
		"time passes": func(rt *rapid.T) {
			w.now += time.Duration(rapid.IntRange(1, 30).Draw(rt, "tenths")) * 100 * time.Millisecond
		},
		"a long time":        func(rt *rapid.T) { w.pass(rt) },
		"a node renews":      func(rt *rapid.T) { w.renew(node(rt)) },
		"two nodes renew":    func(rt *rapid.T) { w.renewTwo(rt) },
		"a renewal arrives":  func(rt *rapid.T) { w.arrive(rt, node(rt)) },
		"a node loses power": func(rt *rapid.T) { w.powerOff(rt, node(rt)) },
		"a node boots": func(rt *rapid.T) {
			if m := node(rt); m.off {
				w.register(m)
			}
		},
		"a node starts its guests": func(rt *rapid.T) {
			m := node(rt)
			for _, id := range w.guests {
				w.start(m, id)
			}
		},
		"a user changes maintenance mode": func(rt *rapid.T) {
			w.store.set(model.HARequestPrefix+node(rt).name, ha.NodeRequest{
				Maintenance: rapid.Bool().Draw(rt, "maintenance"),
			})
		},
		"guests must leave a node": func(rt *rapid.T) { w.maintain(rt, node(rt)) },
		"a node leaves": func(rt *rapid.T) {
			if rapid.IntRange(0, 4).Draw(rt, "really") == 0 {
				w.leave(node(rt))
			}
		},
		"a worker reports":                func(rt *rapid.T) { w.report(node(rt), guest(rt)) },
		"a node hands over":               func(rt *rapid.T) { w.handOverLate(rt, node(rt)) },
		"a migration begins":              func(rt *rapid.T) { w.announce(node(rt), guest(rt)) },
		"a migration completes":           func(rt *rapid.T) { w.onWaiting(rt, w.complete) },
		"a target commits":                func(rt *rapid.T) { w.onWaiting(rt, w.tryCommit) },
		"a migration succeeds":            func(rt *rapid.T) { w.migrate(node(rt), guest(rt)) },
		"a source aborts":                 func(rt *rapid.T) { w.resumeSource(node(rt), guest(rt)) },
		"a manager gets the current view": func(rt *rapid.T) { w.sendView(anyManager(rt), w.store.revision) },
		"a manager gets a stale view": func(rt *rapid.T) {
			d := anyManager(rt)
			w.sendView(d, rapid.Int64Range(d.seen, w.store.revision).Draw(rt, "revision"))
		},
		"a manager acts":       func(rt *rapid.T) { w.answerNext(rt, anyManager(rt)) },
		"a manager acts again": func(rt *rapid.T) { w.answerNext(rt, anyManager(rt)) },
		"an action arrives late": func(rt *rapid.T) {
			if len(w.late) > 0 {
				a := w.late[0]
				w.late = w.late[1:]
				w.execute(rt, a, func() bool { return w.commitAction(a) != 0 })
			}
		},
	}
}

// handOverLate stops a guest that a stale view says must move, and hands it over now, later or twice. The guest does
// not start in between, because the agent holds its lock.
func (w *countingWorld) handOverLate(rt *rapid.T, m *machine) {
	seen := w.store.revision - rapid.Int64Range(0, min(5, w.store.revision)).Draw(rt, "view lag")
	for _, id := range w.guests {
		w.handOverOne(rt, m, id, seen)
	}
}

func (w *countingWorld) handOverOne(rt *rapid.T, m *machine, id model.VMID, seen int64) {
	a, ok := w.handOver(m, id, seen)
	if !ok {
		return
	}
	delete(m.running, id)
	w.execute(rt, a, func() bool { return w.commitAction(a) != 0 })
	if rapid.Bool().Draw(rt, "twice") {
		w.execute(rt, a, func() bool { return w.commitAction(a) != 0 })
	}
}

// maintain requests maintenance mode, runs the managers, and lets the node execute what they have written so far.
func (w *countingWorld) maintain(rt *rapid.T, m *machine) {
	w.store.set(model.HARequestPrefix+m.name, ha.NodeRequest{Maintenance: true})
	for _, d := range w.managers {
		w.sendView(d, w.store.revision)
		for range 6 {
			w.answerNext(rt, d)
		}
	}
	w.handOverLate(rt, m)
	w.store.set(model.HARequestPrefix+m.name, ha.NodeRequest{})
}

// pass lets one lease pass, during which some nodes do not renew.
func (w *countingWorld) pass(rt *rapid.T) {
	unresponsive := rapid.SampledFrom(w.machines).Draw(rt, "silent")
	for range 11 {
		w.now += time.Second
		w.renewAllExcept(unresponsive)
	}
}

// renewTwo renews the leases of two nodes at once.
func (w *countingWorld) renewTwo(rt *rapid.T) {
	w.renewAllExcept(rapid.SampledFrom(w.machines).Draw(rt, "silent"))
}

func (w *countingWorld) renewAllExcept(unresponsive *machine) {
	for _, m := range w.machines {
		if m != unresponsive && !m.off {
			w.renew(m)
			w.deliver(m, len(m.sent)-1)
		}
	}
	for _, d := range w.managers {
		if d.self != unresponsive.name {
			w.sendView(d, w.store.revision)
		}
	}
}

func (w *countingWorld) arrive(rt *rapid.T, m *machine) {
	if len(m.sent) > 0 {
		w.deliver(m, rapid.IntRange(0, len(m.sent)-1).Draw(rt, "renewal"))
	}
}

func (w *countingWorld) powerOff(rt *rapid.T, m *machine) {
	if rapid.IntRange(0, 4).Draw(rt, "really") == 0 {
		m.off = true
		clear(m.running)
	}
}

// migrate runs a migration to completion.
func (w *countingWorld) migrate(to *machine, id model.VMID) {
	w.announce(to, id)
	w.complete(to, id)
	w.tryCommit(to, id)
}

// onWaiting applies do to one of the guests with an incoming migration.
func (w *countingWorld) onWaiting(rt *rapid.T, do func(*machine, model.VMID)) {
	for _, m := range w.machines {
		for _, id := range w.guests {
			if _, ok := m.incoming[id]; ok && rapid.Bool().Draw(rt, "this") {
				do(m, id)
			}
		}
	}
}

func (w *countingWorld) tryCommit(m *machine, id model.VMID) {
	before := w.store.revision
	w.commit(m, id)
	if w.store.revision != before {
		w.commits++
	}
}

// converge runs for half a minute with n3 dead and all else healthy, and expects all guests to be elsewhere.
func (w *countingWorld) converge(rt *rapid.T) {
	dead := w.machine("n3")
	dead.off = true
	clear(dead.running)
	for _, m := range w.machines {
		w.store.set(model.HARequestPrefix+m.name, ha.NodeRequest{})
	}
	for _, m := range w.machines[:2] {
		w.register(m) // ends whatever was in progress there
	}
	for range 300 {
		w.now += 100 * time.Millisecond
		if w.now%time.Second < 100*time.Millisecond {
			w.renewAllExcept(dead)
		}
		for _, d := range w.managers {
			w.sendView(d, w.store.revision)
			for len(d.queue) > 0 {
				a := d.queue[0]
				w.execute(rt, a, func() bool {
					before := w.store.revision
					w.answer(d, 0)
					return w.store.revision != before
				})
			}
		}
		if s := w.violation(); s != "" {
			rt.Fatal(s)
		}
	}
	for _, id := range w.guests {
		if node, _ := w.store.owner(id); node == "n3" {
			rt.Fatalf("%s is still on n3, which is dead", id.SID())
		}
	}
}

func TestTwoManagersWithStaleViewsNeverCreateTwoOwners(t *testing.T) {
	var total countingWorld
	rapid.Check(t, func(rt *rapid.T) {
		w := &countingWorld{world: newWorld()}
		for _, m := range w.machines {
			for _, id := range w.guests {
				w.start(m, id)
			}
		}
		for range 3 { // longer sequences than rapid's default
			rt.Repeat(w.actions())
		}
		w.converge(rt)
		total.fences += w.fences
		total.recoveries += w.recoveries
		total.cleared += w.cleared
		total.commits += w.commits
		total.refused += w.refused
		total.early += w.early
		total.handovers += w.handovers
	})
	t.Logf("%d nodes fenced, %d of them with a proof, %d guests handed over, %d recoveries, %d migrations aborted by "+
		"a manager, %d committed by their target, %d actions rejected by their compares",
		total.fences, total.early, total.handovers, total.recoveries, total.cleared, total.commits, total.refused)
	if total.fences == 0 || total.early == 0 || total.handovers == 0 || total.recoveries == 0 || total.cleared == 0 ||
		total.commits == 0 || total.refused == 0 {
		t.Error("the test covered too few cases to be meaningful")
	}
}
