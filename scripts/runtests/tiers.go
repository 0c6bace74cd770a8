package main

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
)

const tierNames = "check, test, race, full or bench"

// step is one command.
type step struct {
	name string
	argv []string
	env  []string
	// jsonEvents is set if the command prints the events of `go test -json`. Any other command counts as one test.
	jsonEvents bool
	// perTest shows progress by test instead of by package.
	perTest bool
	// verbose shows all output, because it holds the measurements.
	verbose bool
	// total is the number of packages or tests that the progress counts up to.
	total int
	// background: the step runs at the lowest priority beside the next other step, so it must not depend on timers.
	background bool
	// setupOnly is set if the command is not a test, and counts only if it fails.
	setupOnly bool
}

// plan is what a run consists of.
type plan struct {
	areas []area
	// omitted describes, for the summary, the tests that are left to other tiers or areas.
	omitted string
	// unrunnable are the parts that this machine cannot run, with the reasons.
	unrunnable []result
}

func (p plan) steps() []step {
	var steps []step
	for _, a := range p.areas {
		steps = append(steps, a.steps...)
	}
	return steps
}

// area is a named part of a tier. The tiers are check, test, race, full and bench.
type area struct {
	name  string
	steps []step
	// onDemand: the area runs only if it is named.
	onDemand bool
	// stepsWithout returns the steps without these tests. It is nil if the area can only run as a whole.
	stepsWithout func(tests []string) []step
	// collect, unless nil, adds the results of steps that report no figures themselves to the area's file of figures.
	collect func(figures string, out io.Writer) error
}

func planTier(src source, m machine, tier string, areas []string) (plan, error) {
	switch {
	case tier == "full":
		return choose(fullAreas(src), areas)
	case tier == "bench":
		return choose(benchAreas(src), areas)
	case tier == "race":
		return choose(raceAreas(src), areas)
	case tier != "check" && tier != "test":
		return plan{}, fmt.Errorf("unknown tier %q: use %s", tier, tierNames)
	case len(areas) > 0:
		return plan{}, fmt.Errorf("make %s has no areas: use make test-full AREA=%s", tier, strings.Join(areas, ","))
	case tier == "check":
		pure := area{steps: []step{goTest("pure tests", src.where(isPure).dirs())}}
		return plan{areas: []area{pure}, omitted: "all tests that need root, programs or the network (make test)"}, nil
	}
	return planTest(src, m), nil
}

// planTest returns the plan of `make test`. The lab tests, which run a real cluster on this host, mostly wait, so the
// CPU-bound steps run in the background meanwhile.
func planTest(src source, m machine) plan {
	lab, core := src.where(isLabTest), coreTests()
	p := plan{
		omitted: fmt.Sprintf("%d lab tests (make test-full), the race detector (make race)",
			len(lab.tests())-len(core)),
	}
	leaveOut := func(what, why string) { p.unrunnable = append(p.unrunnable, result{id{pkg: what}, why}) }
	impure := src.where(isImpure).dirs()
	compile := step{
		name: "compile the unit tests", setupOnly: true,
		argv: slices.Concat([]string{goProgram(), "list", "-export", "-test", "-f", `{{""}}`}, impure),
	}
	// With -short, rapid tries a fifth of its cases. make check, which CI runs too, has them all.
	steps := []step{goTest("pure tests", src.where(isPure).dirs(), "-short", "-timeout", "1h"), simulation(300)}
	if m.noLab != "" {
		leaveOut(fmt.Sprintf("the %d core lab tests", len(core)), m.noLab)
	} else {
		if m.noBrowser != "" {
			leaveOut("the lab test of the web UI", m.noBrowser)
			core = slices.DeleteFunc(core, func(name string) bool { return name == coreWebTest })
		}
		steps = append(steps, compile)
		for i := range steps {
			steps[i].background = true
		}
		steps = append(steps, withParallelLabs(labStep("core lab tests", lab.withTests(core), core), busyLabs))
	}
	steps = append(steps, unitTests("unit tests", impure, "-short"))
	if m.noWeb != "" {
		leaveOut("the unit tests of the web UI", m.noWeb)
	} else {
		steps = append(steps, webUnitTests())
	}
	p.areas = []area{{steps: steps}}
	return p
}

// withParallelLabs makes a lab step run that many tests at once.
func withParallelLabs(s step, labs int) step {
	if labs == 1 {
		return s
	}
	s.argv = append(s.argv, "-parallel", strconv.Itoa(labs))
	// its tests overlap only with this flag, because the measurements reuse them one at a time
	if slices.Contains(s.argv, "./test/lab") {
		s.argv = append(s.argv, "-args", "-overlap")
	}
	return s
}

// choose returns the named areas in the tier's order, or all but those on demand if none is named.
func choose(all []area, names []string) (plan, error) {
	var p plan
	var known, omitted []string
	for _, a := range all {
		known = append(known, a.name)
		if len(names) == 0 && !a.onDemand || slices.Contains(names, a.name) {
			p.areas = append(p.areas, a)
		} else {
			omitted = append(omitted, a.name)
		}
	}
	for _, name := range names {
		if !slices.Contains(known, name) {
			return plan{}, fmt.Errorf("unknown area %q: use one or more of %s", name, strings.Join(known, ","))
		}
	}
	if len(omitted) > 0 {
		p.omitted = "the areas " + strings.Join(omitted, ", ")
	}
	return p, nil
}

// raceAreas run the tests of `make test` in every package that has goroutines.
func raceAreas(src source) []area {
	critical := src.where(func(f testFile) bool { return isImpure(f) && isCritical(f) })
	other := src.where(func(f testFile) bool { return isImpure(f) && !isCritical(f) })
	return []area{
		{name: "critical", steps: []step{withRace(unitTests("critical packages", critical.dirs(), "-short"))}},
		{name: "other", steps: []step{withRace(unitTests("other packages", other.dirs(), "-short")), simulatorRace()}},
	}
}

func fullAreas(src source) []area {
	// The complete fault sweeps of agent/protocol/qemumigrate are too slow for the race detector; make race runs a
	// sample with it.
	unraced := src.where(func(f testFile) bool {
		return isPure(f) || isUnitTest(f) && f.in("agent/protocol/qemumigrate")
	})
	raced := src.where(func(f testFile) bool { return isImpure(f) && !f.in("agent/protocol/qemumigrate") })
	unit := []step{
		unitTests("unit tests without the race detector", unraced.dirs()),
		withRace(unitTests("unit tests", raced.dirs())), simulatorRace(), webUnitTests(),
	}
	all := []area{{name: "unit", steps: unit}, {name: "sim", steps: []step{simulation(10_000)}}}
	for i, a := range slices.Concat(labAreas(), onDemandAreas()) {
		files := src.where(a.has)
		stepsWithout := func(done []string) []step {
			tests := slices.DeleteFunc(files.tests(), func(name string) bool { return slices.Contains(done, name) })
			if len(tests) == 0 {
				return nil
			}
			s := withParallelLabs(labStep("lab tests: "+a.name, files, tests), a.labs)
			if a.name == "openzfs" {
				const build = `SAUH_OPENZFS=$(scripts/openzfs.sh) && export SAUH_OPENZFS && exec "$@"`
				s.argv = append([]string{"sh", "-c", build, "sh"}, s.argv...)
			}
			if a.name == "machines" {
				s.argv = append([]string{"sh", "-c", `make deb >&2 && exec "$@"`, "sh"}, s.argv...)
			}
			return []step{s}
		}
		all = append(all, area{
			name: a.name, steps: stepsWithout(nil), stepsWithout: stepsWithout, onDemand: i >= len(labAreas()),
		})
	}
	return all
}

// unitTests runs more packages at once than there are cores, because they often wait for processes and timers.
func unitTests(name string, dirs []string, flags ...string) step {
	return goTest(name, dirs, append([]string{"-p", strconv.Itoa(runtime.NumCPU() + 2), "-timeout", "1h"}, flags...)...)
}

func withRace(s step) step {
	s.name += " with the race detector"
	s.argv = slices.Insert(s.argv, 2, "-race")
	s.env = []string{"CGO_ENABLED=1", "GORACE=atexit_sleep_ms=0"} // by default each process sleeps 1 s when it exits
	return s
}

func simulatorRace() step {
	return withRace(goTest("simulator workers", []string{"./internal/sim"}, "-run", runPattern(simulatorRaceTest)))
}

func webUnitTests() step {
	return step{name: "unit tests of the web UI", argv: []string{"npm", "--prefix", "web", "test"}}
}

func simulation(runs int) step {
	n := strconv.Itoa(runs)
	return step{name: n + " simulation runs", argv: []string{"bin/sauh", "sim", "--seeds", n}}
}

// labStep runs the named tests of these files, one package at a time.
func labStep(name string, files source, tests []string) step {
	var tags []string
	for _, f := range files {
		tags = append(tags, f.tags...)
	}
	slices.Sort(tags)
	s := goTest(name, files.dirs(), "-tags", strings.Join(slices.Compact(tags), ","), "-p", "1", "-timeout", "6h",
		"-run", runPattern(tests...))
	s.perTest, s.total = true, len(tests)
	return s
}

// goTest never uses cached results, since the cache does not know the programs that tests start. Vet is part of make
// lint.
func goTest(name string, dirs []string, flags ...string) step {
	argv := []string{goProgram(), "test", "-json", "-count=1", "-vet=off"}
	return step{name: name, argv: slices.Concat(argv, flags, dirs), jsonEvents: true, total: len(dirs)}
}

func goProgram() string { return cmp.Or(os.Getenv("GO"), "go") }

func runPattern(tests ...string) string { return "^(" + strings.Join(tests, "|") + ")$" }
