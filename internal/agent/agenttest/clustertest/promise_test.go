package clustertest_test

import (
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/clustertest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

const (
	// recoveryLimit is how long, in simulated time, a guest may take to run again.
	recoveryLimit = 3 * time.Minute
	// aftermath is how long a guest that must stay down gets to start all the same.
	aftermath = 30 * time.Second
)

// before is a guest as it was when its node failed or its drain began.
type before struct {
	*guest
	node, ranOn string
	starts      int
	volumes     []string
}

func (w *world) observe() (all []before) {
	for _, g := range w.guests {
		all = append(all, before{g, g.node().Name, g.runsOn(), len(w.Starts(g.id)), pending.Volumes(g.config())})
	}
	return all
}

// startedOn lists the nodes on which the guest was started since.
func (b before) startedOn() []string { return b.c.Starts(b.id)[b.starts:] }

// interruptTasks gives some guests of a node the locks of running tasks.
func (w *world) interruptTasks(n *clustertest.Node) {
	for _, g := range w.on(n) {
		if g.runsOn() != "" && g.rand.IntN(6) == 0 {
			w.runEvents(g, last, 1)
		}
	}
	w.Wait(time.Second) // the verdict follows
}

// survivor picks an online node other than n.
func (w *world) survivor(n *clustertest.Node) *clustertest.Node {
	return pick(w.rand, slices.DeleteFunc(w.Online(), func(other *clustertest.Node) bool { return other == n })...)
}

// check returns the verdicts of `sauh ha check` on a node other than n, by resource ID. Without fresh, they are those
// that the cluster keeps current by itself.
func (w *world) check(n *clustertest.Node, fresh bool) map[string]api.HAProtection {
	check, err := w.survivor(n).API().HA.HACheck(w.T.Context(), fresh)
	testutil.Must(w.T, err)
	verdicts := map[string]api.HAProtection{}
	for _, p := range check.Guests {
		verdicts[p.SID] = p
	}
	return verdicts
}

// promise returns the verdicts on the guests of a node, and requires that `sauh ha what-if` agrees with them.
func (w *world) promise(n *clustertest.Node) map[string]api.HAProtection {
	promise := w.check(n, w.rand.IntN(2) == 0)
	maps.DeleteFunc(promise, func(_ string, p api.HAProtection) bool { return p.Node != n.Name })
	plan, err := w.survivor(n).API().HA.HAWhatIf(w.T.Context(), []string{n.Name})
	testutil.Must(w.T, err)
	whatIf := map[string]string{}
	for _, p := range plan.Moves {
		whatIf[p.SID] = p.To
	}
	for _, g := range w.on(n) {
		_ = g.record(nil, "%s is about to lose power; the promise is %+v", n.Name, promise[g.sid()])
		if to := whatIf[g.sid()]; to != promise[g.sid()].To {
			w.fail(g, "would be recovered on %q according to what-if, but on %q according to check",
				to, promise[g.sid()].To)
		}
	}
	return promise
}

// failNode cuts the power of a node, and compares the outcome with the promise.
func (w *world) failNode(n *clustertest.Node) {
	w.interruptTasks(n)
	promise, all := w.promise(n), w.observe()
	n.PowerOff()
	w.Await(recoveryLimit, func() bool {
		return !slices.ContainsFunc(all, func(b before) bool { return promise[b.sid()].To != "" && b.runsOn() == "" })
	})
	w.Wait(aftermath)
	now := w.check(n, false)
	for _, b := range all {
		to, started := promise[b.sid()].To, b.startedOn()
		switch {
		case b.node != n.Name:
			if b.ranOn != "" && b.runsOn() == "" {
				w.fail(b.guest, "ran on %s, and is down after the failure of %s", b.ranOn, n.Name)
			}
			continue
		case to != "" && b.runsOn() == "":
			w.fail(b.guest, "was promised to run on %s, but is down", to)
		case to != "" && started[0] != to:
			w.fail(b.guest, "was promised to run on %s, but was started on %v", to, started)
		case to == "" && len(started) > 0:
			w.fail(b.guest, "was predicted to stay down, but was started on %v", started)
		case to == "" && b.managed && !b.atRisk && b.ranOn != "":
			w.fail(b.guest, "stays down, although HA has accepted it and it needs nothing that only %s has", n.Name)
		case to != "":
			w.checkReported(b, promise[b.sid()], now[b.sid()])
		case b.managed && b.ranOn != "" && now[b.sid()].Verdict != api.HADown:
			w.fail(b.guest, "is down, but its verdict is %+v", now[b.sid()])
		}
		w.tally.add("outcome: recovered", errorIf(to == ""))
	}
	if w.T.Failed() { // guests compete for memory
		w.T.Logf("all recoveries:\n%s", strings.Join(w.Log("is recovered from"), "\n"))
	}
	for _, b := range all {
		if b.node == n.Name && b.managed && !b.atRisk && b.ranOn == "" {
			w.checkStopped(b.guest, n)
		}
	}
}

// checkReported requires that every volume that a recovered guest has lost is reported, before or afterwards.
func (w *world) checkReported(b before, promise, now api.HAProtection) {
	has := pending.Volumes(b.config())
	for _, volume := range b.volumes {
		switch {
		case slices.Contains(has, volume) || pveconf.IsCloudInit(volume):
		case len(promise.Without) == 0:
			w.fail(b.guest, "was recovered without %s, which its verdict did not announce", volume)
		case !slices.ContainsFunc(now.Left, func(l api.LeftBehind) bool { return l.Volume == volume }):
			w.fail(b.guest, "was recovered without %s, which is not among %+v", volume, now.Left)
		}
	}
}

// checkStopped requires that an HA guest that was stopped or hibernated has left its failed node, and can be started.
func (w *world) checkStopped(g *guest, failed *clustertest.Node) {
	if g.node() == failed {
		w.fail(g, "is stopped, and stays on the failed node")
	} else if g.start() != nil {
		w.fail(g, "was stopped when its node failed, and does not start")
	}
}

// restorePower requires that the volumes that guests have left on a node are still there and listed after its return.
func (w *world) restorePower(n *clustertest.Node) {
	before := w.check(n, false)
	n.PowerOn()
	w.Wait(time.Minute)
	after := w.check(n, false)
	for _, g := range w.guests {
		for _, left := range before[g.sid()].Left {
			if !strings.Contains(left.Volume, "-disk-") || g.config().References(left.Volume) {
				continue
			}
			_, err := os.Stat(n.Path(left.Volume))
			if err != nil || !slices.Contains(after[g.sid()].Left, left) {
				w.fail(g,
					"left %+v behind; after the node's return, its verdict lists %+v, and the file gives the error %v",
					left, after[g.sid()].Left, err)
			}
		}
	}
}

func errorIf(failed bool) error {
	if failed {
		return errors.New("no")
	}
	return nil
}

func TestExactlyThePromisedGuestsAreRecovered(t *testing.T) {
	worlds{count: 6, managed: 90, tight: true}.forEach(t, func(w *world) {
		w.failNode(w.victim)
		if w.T.Failed() {
			return
		}
		for _, g := range w.guests { // its replica may be on the failed node
			g.atRisk = g.atRisk || g.replicated() && len(w.Nodes) > 3
		}
		if len(w.Nodes) == 3 { // two of them are a quorum
			w.restorePower(w.victim)
		}
		w.failNode(w.survivor(w.victim))
	})
}

func TestDrainLeavesNoGuestDownAndFailsIfAGuestRemains(t *testing.T) {
	worlds{count: 3, managed: 70, tight: true}.forEach(t, func(w *world) {
		n, all := w.victim, w.observe()
		err := n.Task(n.API().Drainer.DrainGuests(w.T.Context(), api.DrainOptions{Parallel: 4}))
		stayed := slices.DeleteFunc(slices.Clone(all), func(b before) bool { return b.runsOn() != n.Name })
		w.Wait(aftermath)
		for _, b := range all {
			if b.ranOn == n.Name {
				_ = b.record(nil, "%s is drained with the result: %v", n.Name, err)
				w.tally.add("outcome: drained", errorIf(b.runsOn() == n.Name))
			}
			switch {
			case b.ranOn != "" && b.runsOn() == "":
				w.fail(b.guest, "ran before the drain, and is down")
			case b.ranOn == "" && b.runsOn() != "":
				w.fail(b.guest, "was stopped before the drain, and runs")
			case err == nil && b.runsOn() == n.Name:
				w.fail(b.guest, "stays on %s, but the drain succeeded", n.Name)
			}
		}
		if err != nil && len(stayed) == 0 {
			w.T.Errorf("all guests have left %s, but the drain failed: %v", n.Name, err)
		}
	})
}

func TestManualFailoverStartsGuestOrChangesNothing(t *testing.T) {
	worlds{count: 3, tight: true}.forEach(t, func(w *world) {
		w.interruptTasks(w.victim)
		lost := w.on(w.victim)
		w.victim.PowerOff()
		w.Wait(15 * time.Second) // its lease expires
		for _, g := range lost {
			to := g.otherNode()
			if g.replicated() {
				to = w.Node(g.replica)
			}
			err := g.failover(to, api.FailoverRequest{NodeIsOff: true, Start: true})
			w.tally.add("outcome: failed over", err)
			switch {
			case err == nil && g.runsOn() != to.Name:
				w.fail(g, "does not run on %s after its failover", to.Name)
			case err != nil && g.runsOn() != "":
				w.fail(g, "runs although its failover failed")
			case err != nil && !g.atRisk:
				w.fail(g, "cannot fail over, although it needs nothing that only %s has", w.victim.Name)
			}
		}
		all := w.observe()
		w.victim.PowerOn()
		w.Wait(aftermath)
		for _, b := range all {
			if b.runsOn() != b.ranOn {
				w.fail(b.guest, "ran on %q, and runs on %q after the return of %s", b.ranOn, b.runsOn(), w.victim.Name)
			}
		}
	})
}
