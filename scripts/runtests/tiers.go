package main

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

const tierNames = "check, test, full or bench"

// step is one command.
type step struct {
	name string
	argv []string
	env  []string
	// events: the command prints the events of `go test -json`. Any other command counts as one test.
	events bool
	// perTest shows progress by test instead of by package.
	perTest bool
	// verbose shows all output, because it holds the measurements.
	verbose bool
	// total is the number of packages or tests that the progress counts up to.
	total int
}

// plan is a tier's steps, and a sentence on what the tier leaves to another.
type plan struct {
	steps   []step
	omitted string
}

// area is a named part of a tier.
type area struct {
	name  string
	steps []step
}

func planTier(src source, tier string, areas []string) (plan, error) {
	switch {
	case tier == "full":
		return choose(fullAreas(src), areas)
	case tier == "bench":
		return choose(benchAreas(src), areas)
	case tier != "check" && tier != "test":
		return plan{}, fmt.Errorf("unknown tier %q: use %s", tier, tierNames)
	case len(areas) > 0:
		return plan{}, fmt.Errorf("make %s has no areas: use make test-full AREA=%s", tier, strings.Join(areas, ","))
	case tier == "check":
		pure := goTest("pure tests", src.where(isPure).dirs())
		return plan{[]step{pure}, "all tests that need root, programs or the network (make test)"}, nil
	}
	lab := src.where(isLabTest)
	core := lab.where(func(f testFile) bool {
		return slices.ContainsFunc(f.tests, func(name string) bool { return slices.Contains(coreTests(), name) })
	})
	// The CLI tests start a process for each of about a thousand commands; the full tier runs them with the race detector.
	steps := append(unitSteps(src, []string{"cli"}, "-short"), webUnitTests(), simulation(300),
		labStep("core lab tests", core, coreTests()))
	return plan{steps, fmt.Sprintf("%d lab tests (make test-full)", len(lab.tests())-len(coreTests()))}, nil
}

// choose returns the steps of the named areas in the tier's order, or of all areas if none is named.
func choose(all []area, names []string) (plan, error) {
	var p plan
	var known, omitted []string
	for _, a := range all {
		known = append(known, a.name)
		if len(names) == 0 || slices.Contains(names, a.name) {
			p.steps = append(p.steps, a.steps...)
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

func fullAreas(src source) []area {
	// The complete fault sweeps of agent/move are too slow for the race detector; make test runs a sample with it.
	all := []area{{"unit", append(unitSteps(src, []string{"agent/move"}), webUnitTests())}, {"sim", []step{simulation(10_000)}}}
	for _, a := range labAreas() {
		files := src.where(a.has)
		s := labStep("lab tests: "+a.name, files, files.tests())
		if a.name == "openzfs" {
			const build = `SAUH_OPENZFS=$(scripts/openzfs.sh) && export SAUH_OPENZFS && exec "$@"`
			s.argv = append([]string{"sh", "-c", build, "sh"}, s.argv...)
		}
		if a.name == "machines" {
			s.argv = append([]string{"sh", "-c", `make deb >&2 && exec "$@"`, "sh"}, s.argv...)
		}
		all = append(all, area{a.name, []step{s}})
	}
	return all
}

func benchAreas(src source) []area {
	const backupDir = "./test/backup"
	dirs := src.where(func(f testFile) bool { return isUnitTest(f) && len(f.benchmarks) > 0 && f.dir != backupDir }).dirs()
	unit := goTest("benchmarks", dirs, "-p", "1", "-timeout", "1h", "-run", "^$", "-bench", ".")
	measure := func(name string, web bool) step {
		files := src.where(func(f testFile) bool { return f.tagged("measure") && strings.HasPrefix(f.name, "web") == web })
		return labStep(name, files, files.tests())
	}
	lab, web := measure("lab measurements", false), measure("web UI measurements", true)
	unit.verbose, lab.verbose, web.verbose = true, true, true
	all := []area{{"unit", []step{unit}}, {"lab", []step{lab}}, {"web", []step{web}}}
	for _, name := range []string{"migration", "storage", "containers"} {
		argv := []string{"bin/sauh", "bench", name, "--guest-binary", "bin/sauh-guest", "--out", "out/bench-" + name}
		all = append(all, area{name, []step{{name: "sauh bench " + name, argv: argv, verbose: true}}})
	}
	backup := goTest("backup benchmarks", []string{backupDir}, "-timeout", "1h", "-run", "^$", "-bench", ".",
		"-benchtime", "1x")
	backup.verbose = true
	return append(all, area{"backup", []step{backup}})
}

// unitSteps runs each package once: with the race detector, unless it is pure or one of plain. Only the race
// step has slow tests to leave out; in the other, -short would silently reduce the number of cases that rapid tries.
func unitSteps(src source, plain []string, raceFlags ...string) []step {
	impure := src.where(func(f testFile) bool { return isUnitTest(f) && !isPure(f) })
	// More packages at once than two cores: these tests spend much of their time waiting for processes and timers.
	parallel := []string{"-p", "4", "-timeout", "1h"}
	unraced := src.where(func(f testFile) bool { return isPure(f) || isUnitTest(f) && f.in(plain...) })
	raced := impure.where(func(f testFile) bool { return !f.in(plain...) })
	race := goTest("unit tests with the race detector", raced.dirs(), slices.Concat(parallel, raceFlags, []string{"-race"})...)
	sim := goTest("simulator workers with the race detector", []string{"./internal/sim"}, "-race", "-run", only(simulatorRaceTest))
	race.env = []string{"CGO_ENABLED=1", "GORACE=atexit_sleep_ms=0"} // by default each process sleeps 1 s when it exits
	sim.env = race.env
	return []step{goTest("unit tests without the race detector", unraced.dirs(), parallel...), race, sim}
}

func webUnitTests() step {
	return step{name: "unit tests of the web UI", argv: []string{"npm", "--prefix", "web", "test"}}
}

func simulation(runs int) step {
	n := strconv.Itoa(runs)
	return step{name: n + " simulation runs", argv: []string{"bin/sauh", "sim", "--seeds", n}}
}

// labStep runs the named tests of these files, one package at a time, because two labs would disturb each other.
func labStep(name string, files source, tests []string) step {
	var tags []string
	for _, f := range files {
		tags = append(tags, f.tags...)
	}
	slices.Sort(tags)
	s := goTest(name, files.dirs(), "-tags", strings.Join(slices.Compact(tags), ","), "-p", "1", "-timeout", "6h", "-run", only(tests...))
	s.perTest, s.total = true, len(tests)
	return s
}

// goTest never uses cached results, since the cache does not know the programs that tests start. Vet is part of make lint.
func goTest(name string, dirs []string, flags ...string) step {
	argv := []string{cmp.Or(os.Getenv("GO"), "go"), "test", "-json", "-count=1", "-vet=off"}
	return step{name: name, argv: slices.Concat(argv, flags, dirs), events: true, total: len(dirs)}
}

func only(tests ...string) string { return "^(" + strings.Join(tests, "|") + ")$" }
