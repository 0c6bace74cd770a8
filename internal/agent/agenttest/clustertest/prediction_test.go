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
	// stayDownPeriod is how long a test watches that a guest which must stay down does not start.
	stayDownPeriod = 30 * time.Second
)

// priorState is a guest as it was when its node failed or its drain began.
type priorState struct {
	*guest
	node, ranOn string
	starts      int
	volumes     []string
}

func (sc *scenario) priorStates() (all []priorState) {
	for _, g := range sc.guests {
		all = append(all, priorState{g, g.node().Name, g.runsOn(), len(sc.Starts(g.id)), pending.Volumes(g.config())})
	}
	return all
}

// startedOn lists the nodes on which the guest was started since.
func (b priorState) startedOn() []string { return b.c.Starts(b.id)[b.starts:] }

// interruptTasks gives some guests of a node the locks of running tasks.
func (sc *scenario) interruptTasks(n *clustertest.Node) {
	for _, g := range sc.guestsOn(n) {
		if g.runsOn() != "" && g.rand.IntN(6) == 0 {
			sc.runEvents(g, beforeFailure, 1)
		}
	}
	sc.Wait(time.Second) // lets the result of `sauh ha check` catch up
}

// survivor picks an online node other than n.
func (sc *scenario) survivor(n *clustertest.Node) *clustertest.Node {
	return pick(sc.rand, slices.DeleteFunc(sc.Online(), func(other *clustertest.Node) bool { return other == n })...)
}

// check returns the verdicts of `sauh ha check`, which predict whether and where HA would recover each guest. It asks a
// node other than n, and returns them by resource ID. Without fresh, they are those that the cluster keeps current by
// itself.
func (sc *scenario) check(n *clustertest.Node, fresh bool) map[string]api.HAProtection {
	check, err := sc.survivor(n).API().HA.HACheck(sc.T.Context(), fresh)
	testutil.Must(sc.T, err)
	verdicts := map[string]api.HAProtection{}
	for _, p := range check.Guests {
		verdicts[p.SID] = p
	}
	return verdicts
}

// predict returns the verdicts on the guests of a node, and requires that `sauh ha what-if` agrees with them.
func (sc *scenario) predict(n *clustertest.Node) map[string]api.HAProtection {
	prediction := sc.check(n, sc.rand.IntN(2) == 0)
	maps.DeleteFunc(prediction, func(_ string, p api.HAProtection) bool { return p.Node != n.Name })
	plan, err := sc.survivor(n).API().HA.HAWhatIf(sc.T.Context(), []string{n.Name})
	testutil.Must(sc.T, err)
	whatIf := map[string]string{}
	for _, p := range plan.Moves {
		whatIf[p.SID] = p.To
	}
	for _, g := range sc.guestsOn(n) {
		_ = g.record(nil, "%s is about to lose power; the prediction is %+v", n.Name, prediction[g.sid()])
		if to := whatIf[g.sid()]; to != prediction[g.sid()].To {
			sc.fail(g, "would be recovered on %q according to what-if, but on %q according to check",
				to, prediction[g.sid()].To)
		}
	}
	return prediction
}

// failNode cuts the power of a node, and compares the outcome with the prediction.
func (sc *scenario) failNode(n *clustertest.Node) {
	sc.interruptTasks(n)
	prediction, all := sc.predict(n), sc.priorStates()
	n.PowerOff()
	sc.Await(recoveryLimit, func() bool {
		return !slices.ContainsFunc(all, func(b priorState) bool {
			return prediction[b.sid()].To != "" && b.runsOn() == ""
		})
	})
	sc.Wait(stayDownPeriod)
	now := sc.check(n, false)
	for _, b := range all {
		to, started := prediction[b.sid()].To, b.startedOn()
		switch {
		case b.node != n.Name:
			if b.ranOn != "" && b.runsOn() == "" {
				sc.fail(b.guest, "ran on %s, and is down after the failure of %s", b.ranOn, n.Name)
			}
			continue
		case to != "" && b.runsOn() == "":
			sc.fail(b.guest, "was predicted to run on %s, but is down", to)
		case to != "" && started[0] != to:
			sc.fail(b.guest, "was predicted to run on %s, but was started on %v", to, started)
		case to == "" && len(started) > 0:
			sc.fail(b.guest, "was predicted to stay down, but was started on %v", started)
		case to == "" && b.managed && !b.atRisk && b.ranOn != "":
			sc.fail(b.guest, "stays down, although HA has accepted it and it needs nothing that only %s has", n.Name)
		case to != "":
			sc.checkReported(b, prediction[b.sid()], now[b.sid()])
		case b.managed && b.ranOn != "" && now[b.sid()].Verdict != api.HADown:
			sc.fail(b.guest, "is down, but its verdict is %+v", now[b.sid()])
		}
		sc.counts.add("outcome: recovered", errorIf(to == ""))
	}
	if sc.T.Failed() { // guests compete for memory
		sc.T.Logf("all recoveries:\n%s", strings.Join(sc.Log("is recovered from"), "\n"))
	}
	for _, b := range all {
		if b.node == n.Name && b.managed && !b.atRisk && b.ranOn == "" {
			sc.checkStopped(b.guest, n)
		}
	}
}

// checkReported requires that every volume that a recovered guest has lost is reported, before or afterwards.
func (sc *scenario) checkReported(b priorState, prediction, now api.HAProtection) {
	has := pending.Volumes(b.config())
	for _, volume := range b.volumes {
		switch {
		case slices.Contains(has, volume) || pveconf.IsCloudInit(volume):
		case len(prediction.Without) == 0:
			sc.fail(b.guest, "was recovered without %s, which its verdict did not announce", volume)
		case !slices.ContainsFunc(now.Left, func(l api.LeftBehind) bool { return l.Volume == volume }):
			sc.fail(b.guest, "was recovered without %s, which is not among %+v", volume, now.Left)
		}
	}
}

// checkStopped requires that an HA guest that was stopped or hibernated has left its failed node, and can be started.
func (sc *scenario) checkStopped(g *guest, failed *clustertest.Node) {
	if g.node() == failed {
		sc.fail(g, "is stopped, and stays on the failed node")
	} else if g.start() != nil {
		sc.fail(g, "was stopped when its node failed, and does not start")
	}
}

// restorePower requires that the volumes that guests have left on a node are still there and listed after its return.
func (sc *scenario) restorePower(n *clustertest.Node) {
	before := sc.check(n, false)
	n.PowerOn()
	sc.Wait(time.Minute)
	after := sc.check(n, false)
	for _, g := range sc.guests {
		for _, left := range before[g.sid()].Left {
			if !strings.Contains(left.Volume, "-disk-") || g.config().References(left.Volume) {
				continue
			}
			_, err := os.Stat(n.Path(left.Volume))
			if err != nil || !slices.Contains(after[g.sid()].Left, left) {
				sc.fail(g,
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
	scenarios{count: 6, managed: 90, lowMemory: true}.forEach(t, func(sc *scenario) {
		sc.failNode(sc.victim)
		if sc.T.Failed() {
			return
		}
		for _, g := range sc.guests { // its replica may be on the failed node
			g.atRisk = g.atRisk || g.replicated() && len(sc.Nodes) > 3
		}
		if len(sc.Nodes) == 3 { // two of them are a quorum
			sc.restorePower(sc.victim)
		}
		sc.failNode(sc.survivor(sc.victim))
	})
}

func TestDrainLeavesNoGuestDownAndFailsIfAGuestRemains(t *testing.T) {
	scenarios{count: 3, managed: 70, lowMemory: true}.forEach(t, func(sc *scenario) {
		n, all := sc.victim, sc.priorStates()
		err := n.Task(n.API().Drainer.DrainGuests(sc.T.Context(), api.DrainOptions{Parallel: 4}))
		stayed := slices.DeleteFunc(slices.Clone(all), func(b priorState) bool { return b.runsOn() != n.Name })
		sc.Wait(stayDownPeriod)
		for _, b := range all {
			if b.ranOn == n.Name {
				_ = b.record(nil, "%s is drained with the result: %v", n.Name, err)
				sc.counts.add("outcome: drained", errorIf(b.runsOn() == n.Name))
			}
			switch {
			case b.ranOn != "" && b.runsOn() == "":
				sc.fail(b.guest, "ran before the drain, and is down")
			case b.ranOn == "" && b.runsOn() != "":
				sc.fail(b.guest, "was stopped before the drain, and runs")
			case err == nil && b.runsOn() == n.Name:
				sc.fail(b.guest, "stays on %s, but the drain succeeded", n.Name)
			}
		}
		if err != nil && len(stayed) == 0 {
			sc.T.Errorf("all guests have left %s, but the drain failed: %v", n.Name, err)
		}
	})
}

func TestManualFailoverStartsGuestOrChangesNothing(t *testing.T) {
	scenarios{count: 3, lowMemory: true}.forEach(t, func(sc *scenario) {
		sc.interruptTasks(sc.victim)
		lost := sc.guestsOn(sc.victim)
		sc.victim.PowerOff()
		sc.Wait(15 * time.Second) // its lease expires
		for _, g := range lost {
			to := g.otherNode()
			if g.replicated() {
				to = sc.Node(g.replica)
			}
			err := g.failover(to, api.FailoverRequest{NodeIsOff: true, Start: true})
			sc.counts.add("outcome: failed over", err)
			switch {
			case err == nil && g.runsOn() != to.Name:
				sc.fail(g, "does not run on %s after its failover", to.Name)
			case err != nil && g.runsOn() != "":
				sc.fail(g, "runs although its failover failed")
			case err != nil && !g.atRisk:
				sc.fail(g, "cannot fail over, although it needs nothing that only %s has", sc.victim.Name)
			}
		}
		all := sc.priorStates()
		sc.victim.PowerOn()
		sc.Wait(stayDownPeriod)
		for _, b := range all {
			if b.runsOn() != b.ranOn {
				sc.fail(b.guest, "ran on %q, and runs on %q after the return of %s",
					b.ranOn, b.runsOn(), sc.victim.Name)
			}
		}
	})
}
