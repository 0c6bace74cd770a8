package sim

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// runCount is the number of simulation runs in a unit test; `make test-full AREA=sim` does 10,000.
const runCount = 300

func TestRunWithoutFaultsViolatesNothing(t *testing.T) {
	for seed := range uint64(40) {
		r := Run(Options{Seed: seed, Given: true})
		if r.Violation != nil {
			t.Fatalf("seed %d: %s", seed, r.Violation)
		}
		if r.Placement != "" {
			r.Moves = 0 // the rule may require some moves
		}
		if r.Fencings+r.Moves+r.Resets > 0 {
			t.Errorf("seed %d: %d fences, %d recoveries, %d resets in a run without faults",
				seed, r.Fencings, r.Moves, r.Resets)
		}
	}
}

func TestRunIsDeterministic(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	for seed := range uint64(20) {
		var a, b bytes.Buffer
		Run(Options{Seed: seed, Trace: &a})
		Run(Options{Seed: seed, Trace: &b})
		if !bytes.Equal(a.Bytes(), b.Bytes()) {
			t.Errorf("seed %d is not deterministic", seed)
		}
	}
}

func TestTracingChangesNothing(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	for seed := range uint64(20) {
		var trace bytes.Buffer
		a, b := Run(Options{Seed: seed, Trace: &trace}), Run(Options{Seed: seed})
		if a.Events != b.Events || a.Commits != b.Commits {
			t.Errorf("seed %d: %d events and %d commits with a trace, %d and %d without",
				seed, a.Events, a.Commits, b.Events, b.Commits)
		}
	}
}

func TestEachKindOfFaultIsInjectedAndBreaksNoRule(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	sum := Many{Seeds: runCount, Workers: 2, Now: time.Now}.Simulate(t.Context())
	for _, r := range sum.Broken {
		t.Errorf("seed %d: %s\n  sauh sim --seed %d --trace", r.Seed, r.Violation, r.Seed)
	}
	if sum.Fencings == 0 || sum.Resets == 0 || sum.LateWrites == 0 || sum.Moves == 0 {
		t.Errorf("the faults have no effect: %+v", sum)
	}
	if sum.Injected[faultActionFails] == 0 {
		t.Errorf("%s was never injected in %d runs", faultActionFails, runCount)
	}
	for _, k := range faultWeights() {
		if sum.Injected[k.kind] == 0 {
			t.Errorf("%s was never injected in %d runs", k.kind, runCount)
		}
	}
}

// The workers are the simulator's only concurrency, so this is its one test that also runs with the race detector.
func TestWorkersDoNotChangeTheResult(t *testing.T) {
	one := Many{Seeds: 6, Workers: 1, Now: time.Now}.Simulate(t.Context())
	three := Many{Seeds: 6, Workers: 3, Now: time.Now}.Simulate(t.Context())
	if diff := cmp.Diff(one.Injected, three.Injected); diff != "" || len(one.Injected) == 0 ||
		one.Moves != three.Moves {
		t.Errorf("%d migrations with one worker, %d with three; faults (-one +three):\n%s",
			one.Moves, three.Moves, diff)
	}
}

// plans reports whether the plan has a fault of the kind.
func (s *sim) plans(kind Kind) bool {
	return slices.ContainsFunc(s.plan.Faults, func(f Fault) bool { return f.Kind == kind })
}

func TestRunEndsWithHAArmedAndNodesInService(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	injected := map[Kind]int{}
	stayOff := 0
	for seed := range uint64(100) {
		s := newSim(Options{Seed: seed})
		if !s.plans(faultShutdown) && !s.plans(faultMaintenance) && !s.plans(faultDisarm) {
			continue
		}
		s.run()
		for kind, n := range s.result.Injected {
			injected[kind] += n
		}
		if s.poweredOff != nil {
			stayOff++
		}
		if mode, _ := s.store.data[model.HAModeKey].val.(ha.Mode); mode != (ha.Mode{}) {
			t.Errorf("seed %d: the cluster is still disarmed: %+v", seed, mode)
		}
		for _, n := range s.nodes {
			if asked, _ := s.store.data[model.HARequestPrefix+n.name].val.(ha.NodeRequest); asked !=
				(ha.NodeRequest{}) {
				t.Errorf("seed %d: %s still has the request %+v", seed, n.name, asked)
			}
		}
	}
	if injected[faultShutdown] == 0 || injected[faultMaintenance] == 0 || injected[faultDisarm] == 0 || stayOff == 0 {
		t.Errorf("too few faults to be meaningful: %v, %d nodes without power", injected, stayOff)
	}
}

func TestGracefulShutdownUnderEachPolicy(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	left := map[ha.ShutdownPolicy]map[ha.ShutdownKind]bool{}
	for seed := range uint64(200) {
		s := newSim(Options{Seed: seed})
		if !s.plans(faultShutdown) {
			continue
		}
		s.run()
		policy := s.shutdownPolicy()
		for _, n := range s.nodes {
			if n.lastShutdown.recordedAt > 0 {
				if left[policy] == nil {
					left[policy] = map[ha.ShutdownKind]bool{}
				}
				left[policy][n.lastShutdown.how] = true
			}
		}
	}
	want := map[ha.ShutdownKind]bool{ha.NodeReboot: true, ha.NodeShutdown: true}
	for _, p := range []ha.ShutdownPolicy{
		ha.ShutdownConditional, ha.ShutdownFreeze, ha.ShutdownFailover, ha.ShutdownMigrate,
	} {
		if diff := cmp.Diff(want, left[p]); diff != "" {
			t.Errorf("policy %s, shutdowns after which a node left cleanly (-want +got):\n%s", p, diff)
		}
	}
}

// seedsCommand explains how to regenerate the seeds of the mutations.
const seedsCommand = "`sauh sim mutations --find` finds new seeds: write them into Mutations() and into the table of " +
	"docs/development/simulator.md"

func TestPlantedBugsAreFound(t *testing.T) {
	testutil.Slow(t, "a long sweep, which make check runs too")
	for _, m := range Mutations() {
		r := Run(Options{Seed: m.Seed, Mutation: m.Name})
		switch {
		case r.Violation == nil:
			t.Errorf("%s (%s): seed %d no longer finds it; %s", m.Name, m.What, m.Seed, seedsCommand)
		case r.Violation.Rule != m.Rule:
			t.Errorf("%s (%s): seed %d violates %s, but the table expects %s; %s",
				m.Name, m.What, m.Seed, r.Violation.Rule, m.Rule, seedsCommand)
		}
		if baseline := Run(Options{Seed: m.Seed}); baseline.Violation != nil {
			t.Errorf("seed %d violates a rule without %s too: %s", m.Seed, m.Name, baseline.Violation)
		}
	}
	if n := len(Mutations()); n < 40 {
		t.Errorf("%d planted bugs are found, want at least 40", n)
	}
}

func TestShrinkingKeepsViolationAndRemovesFaults(t *testing.T) {
	for seed := range uint64(200) {
		o := Options{Seed: seed, Mutation: "freeze-nothing"}
		r := Run(o)
		if r.Violation == nil || len(r.Plan.Faults) < 3 {
			continue
		}
		s := Shrink(o, r)
		if s.Violation == nil || s.Violation.Rule != r.Violation.Rule || len(s.Plan.Faults) >= len(r.Plan.Faults) {
			t.Errorf("seed %d: shrunk from %d faults and %v to %d faults and %v",
				seed, len(r.Plan.Faults), r.Violation, len(s.Plan.Faults), s.Violation)
		}
		return
	}
	t.Fatal("none of 200 seeds with three or more faults finds the planted bug freeze-nothing")
}

// scenarios returns the reference's scenarios, trimmed to the fields that are read.
func scenarios(t *testing.T) []Scenario {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", "scenarios.json"))
	if err != nil {
		t.Fatal(err)
	}
	all, err := ReadScenarios(bytes.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestReferenceScenariosMatch(t *testing.T) {
	all := scenarios(t)
	if len(all) != 76 {
		t.Fatalf("%d scenarios, want 76", len(all))
	}
	for i := range all {
		t.Run(all[i].Name, func(t *testing.T) {
			if v := RunScenario(&all[i], nil); !v.OK {
				t.Errorf("%s", strings.Join(v.Differs, "\n"))
			}
		})
	}
}

func TestDifferentOutcomeIsReported(t *testing.T) {
	sc := scenarios(t)[0]
	for sid, f := range sc.Outcome.Final {
		f.Node = "node9"
		sc.Outcome.Final[sid] = f
	}
	if v := RunScenario(&sc, nil); v.OK || len(v.Differs) != len(sc.Outcome.Final) {
		t.Errorf("got %+v, want a difference for each service", v)
	}
}

func TestUnknownCommandIsReported(t *testing.T) {
	sc := scenarios(t)[0]
	sc.Outcome.Commands = append(sc.Outcome.Commands, [2]any{130.0, "service vm:101 dance"})
	v := RunScenario(&sc, nil)
	if v.OK || !strings.Contains(strings.Join(v.Differs, " "), "dance") {
		t.Errorf("got %+v", v)
	}
}

func TestEachExceptionIsAScenarioWithAReasonAndDifferences(t *testing.T) {
	names := map[string]bool{}
	for _, sc := range scenarios(t) {
		names[sc.Name] = true
	}
	for _, e := range Exceptions() {
		if !names[e.Name] || e.Reason == "" || len(e.Differs) == 0 {
			t.Errorf("exception %+v", e)
		}
	}
}

// exceptions are the scenarios that are accepted although they differ.
func exceptions(t *testing.T) []Scenario {
	t.Helper()
	return slices.DeleteFunc(scenarios(t), func(sc Scenario) bool {
		return !slices.ContainsFunc(Exceptions(), func(e Exception) bool { return e.Name == sc.Name })
	})
}

func TestExceptionThatViolatesARuleFails(t *testing.T) {
	for _, sc := range exceptions(t) {
		v := runScenario(&sc, mutStartUnguarded, nil)
		if v.OK || v.Accepted != "" || !strings.Contains(strings.Join(v.Differs, " "), string(ruleGuarded)) {
			t.Errorf("got %+v, want a violation", v)
		}
	}
}

func TestExceptionMustMatchExactly(t *testing.T) {
	for _, sc := range exceptions(t) {
		more := sc
		more.Outcome.Commands = append(slices.Clone(sc.Outcome.Commands), [2]any{130.0, "service vm:101 dance"})
		if v := RunScenario(&more, nil); v.OK || v.Accepted != "" {
			t.Errorf("%s is accepted with an unknown command", sc.Name)
		}
		before := RunScenario(&sc, nil)
		for _, g := range before.Differs { // make the reference's outcome equal to Sauh's
			sid, _, _ := strings.Cut(g, " ")
			f := sc.Outcome.Final[sid]
			f.Node, f.State, f.Running = map[string]string{"vm:103": "node3", "fa:109": "node3"}[sid], "started", true
			if sc.Name == "test-service-command7" {
				f.Node = "node1"
			}
			sc.Outcome.Final[sid] = f
		}
		if v := RunScenario(&sc, nil); !before.OK || v.OK || v.Accepted != "" {
			t.Errorf("%s: accepted before: %v, and without its difference: %v", sc.Name, before.OK, v.OK)
		}
	}
}

func TestTheManualListsPlantedBugsAndExceptions(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", "development", "simulator.md"))
	if err != nil {
		t.Fatal(err)
	}
	for _, m := range Mutations() {
		row := fmt.Sprintf("| %s | %s | %d | %s |", m.Name, m.What, m.Seed, m.Rule)
		if !bytes.Contains(text, []byte("\n"+row+"\n")) {
			t.Errorf("docs/development/simulator.md does not have the row\n%s\n%s", row, seedsCommand)
		}
	}
	for _, e := range Exceptions() {
		if !bytes.Contains(text, []byte(e.Name)) {
			t.Errorf("docs/development/simulator.md does not list %s", e.Name)
		}
	}
}

func TestResultEncodesAsJSON(t *testing.T) {
	r := Run(Options{Seed: 3, Length: time.Minute})
	text, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	var back Result
	if err := json.Unmarshal(text, &back); err != nil || back.Events != r.Events {
		t.Errorf("got %+v, %v", back, err)
	}
}

func BenchmarkRun(b *testing.B) {
	seed := uint64(0)
	for b.Loop() {
		Run(Options{Seed: seed})
		seed++
	}
}
