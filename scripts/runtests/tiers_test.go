package main

import (
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func repository(t *testing.T) source {
	t.Helper()
	src, err := readSource("../..")
	if err != nil {
		t.Fatal(err)
	}
	return src
}

func mustPlan(t *testing.T, src source, tier string, areas ...string) plan {
	t.Helper()
	p, err := planTier(src, machine{}, tier, areas)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func flagOf(s step, name string) string {
	if i := slices.Index(s.argv, name); i >= 0 {
		return s.argv[i+1]
	}
	return ""
}

// runs counts the steps whose command line selects the test.
func runs(p plan, f testFile, test string) int {
	n := 0
	for _, s := range p.steps() {
		if s.setupOnly {
			continue
		}
		tags := strings.Split(flagOf(s, "-tags"), ",")
		built := !slices.ContainsFunc(f.tags, func(tag string) bool { return !slices.Contains(tags, tag) })
		if built && slices.Contains(s.argv, f.dir) && regexp.MustCompile(flagOf(s, "-run")).MatchString(test) {
			n++
		}
	}
	return n
}

func TestEveryTestRunsOnceInTheFullTierOrInTheBenchmarks(t *testing.T) {
	src := repository(t)
	full, bench := plan{areas: fullAreas(src)}, plan{areas: benchAreas(src)}
	for _, f := range src {
		if f.tagged("vm") {
			continue // the tests in test/vm build these and run them inside a virtual machine
		}
		for _, test := range f.tests {
			want := 1
			if test == simulatorRaceTest {
				want = 2
			}
			if got := runs(full, f, test) + runs(bench, f, test); got != want {
				t.Errorf("%s in %s/%s_test.go runs %d times, want %d: see labAreas in areas.go",
					test, f.dir, f.name, got, want)
			}
		}
	}
}

func TestTestTierRunsAllUnitTestsAndCoreLabTests(t *testing.T) {
	src := repository(t)
	p := mustPlan(t, src, "test")
	var lab []string
	for _, f := range src {
		for _, test := range f.tests {
			switch n := runs(p, f, test); {
			case isUnitTest(f) && n == 0:
				t.Errorf("%s in %s does not run", test, f.dir)
			case !isUnitTest(f) && n > 0:
				lab = append(lab, test)
			}
		}
	}
	if want := slices.Sorted(slices.Values(coreTests())); !slices.Equal(slices.Sorted(slices.Values(lab)), want) {
		t.Errorf("the lab tests are %v, want %v", lab, want)
	}
}

func TestTheRaceTierRunsEveryPackageWithGoroutinesOnce(t *testing.T) {
	src := repository(t)
	p := mustPlan(t, src, "race")
	for _, s := range p.steps() {
		if !slices.Contains(s.argv, "-race") {
			t.Errorf("%s does not use the race detector", s.name)
		}
	}
	for _, f := range src.where(isImpure) {
		for _, test := range f.tests {
			if n := runs(p, f, test); n != 1 {
				t.Errorf("%s in %s runs %d times", test, f.dir, n)
			}
		}
	}
}

func TestUnrunnableTestsAreReportedAndFailOnlyInCI(t *testing.T) {
	src := repository(t)
	for reason, m := range map[string]machine{
		"no root":     {noLab: "no root"},
		"no Node.js":  {noWeb: "no Node.js", noBrowser: "no Node.js"},
		"no Chromium": {noBrowser: "no Chromium"},
	} {
		p := planTest(src, m)
		for _, f := range src {
			for _, test := range f.tests {
				want := isUnitTest(f) || m.noLab == "" && test != coreWebTest && slices.Contains(coreTests(), test)
				if got := runs(p, f, test) > 0; got != want {
					t.Errorf("%s: %s runs: %v", reason, test, got)
				}
			}
		}
		for _, ci := range []bool{false, true} {
			r := newReport(io.Discard, io.Discard)
			if notes := p.notes(ci, r); !strings.HasSuffix(notes[0], "because "+reason+".") || r.ok() == ci {
				t.Errorf("%s, CI %v: passed: %v, with the notes %q", reason, ci, r.ok(), notes)
			}
		}
	}
}

func TestEveryAreaHasTests(t *testing.T) {
	src := repository(t)
	for _, a := range slices.Concat(labAreas(), onDemandAreas()) {
		if len(src.where(a.has).tests()) == 0 {
			t.Errorf("the area %s has no tests", a.name)
		}
	}
}

func TestTheLinterKnowsEveryBuildTag(t *testing.T) {
	config, err := os.ReadFile("../../.golangci.yml")
	if err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(string(config), "build-tags: [")
	list, _, _ = strings.Cut(list, "]")
	for _, f := range repository(t) {
		for _, tag := range f.tags {
			if !slices.Contains(strings.Split(list, ", "), tag) {
				t.Errorf("%s/%s_test.go is not linted: add %s to build-tags in .golangci.yml", f.dir, f.name, tag)
			}
		}
	}
}

func TestTheManualListsEveryArea(t *testing.T) {
	manual, err := os.ReadFile("../../docs/development/testing.md")
	if err != nil {
		t.Fatal(err)
	}
	src := repository(t)
	for _, a := range slices.Concat(fullAreas(src), raceAreas(src), benchAreas(src)) {
		if !strings.Contains(string(manual), "| `"+a.name+"` |") {
			t.Errorf("docs/development/testing.md has no row for the area %s", a.name)
		}
	}
}

func TestAreaSelectionPicksStepsAndListsOmittedAreas(t *testing.T) {
	p := mustPlan(t, repository(t), "full", "ceph", "sim")
	if s := p.steps(); len(s) != 2 || s[0].name != "10000 simulation runs" || s[1].name != "lab tests: ceph" {
		t.Errorf("got the steps %+v", s)
	}
	if !strings.Contains(p.omitted, "fencing") || strings.Contains(p.omitted, "ceph") {
		t.Errorf("omitted: %q", p.omitted)
	}
}

func TestOnDemandAreaRunsOnlyWhenRequested(t *testing.T) {
	src := repository(t)
	const want = "the areas migrate-break, storage-break, os, openzfs, stock, machines"
	if got := mustPlan(t, src, "full").omitted; got != want {
		t.Errorf("omitted: got %q, want %q", got, want)
	}
	if s := mustPlan(t, src, "full", "stock").steps(); len(s) != 1 || s[0].name != "lab tests: stock" {
		t.Errorf("got the steps %+v", s)
	}
}

func TestWrongTiersAndAreasAreRefusedWithTheChoices(t *testing.T) {
	src := repository(t)
	for line, want := range map[string]string{
		"full ha cpeh": `unknown area "cpeh": use one or more of unit,sim,cluster,`,
		"bench ceph":   `unknown area "ceph": use one or more of unit,lab,ha,web,commands,migration,containers,backup`,
		"test ceph":    "use make test-full AREA=ceph",
		"all":          tierNames,
	} {
		words := strings.Fields(line)
		if _, err := planTier(src, machine{}, words[0], words[1:]); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}
