package main

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/preset"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/figure"
)

const (
	root   = "../../"
	commit = "0123456789ab"
)

func read(t *testing.T, path string) string {
	t.Helper()
	return string(testutil.Value(os.ReadFile(path))(t))
}

// lookups returns the results that the tables of the real page look up.
func lookups(t *testing.T) []lookup {
	r := new(results)
	testutil.Value(r.fill(read(t, root+pagePath)))(t)
	return r.lookups
}

// plan returns the experiments of `make study`.
func plan(t *testing.T) []*result.Experiment {
	all, _, err := study.List(study.Options{Storages: []string{"zfs", "zfs-sync", "nfs", "ceph"}})
	testutil.Must(t, err)
	return all
}

func TestPageHasExactlyTheGeneratedTables(t *testing.T) {
	page := read(t, root+pagePath)
	var got []string
	for _, m := range block().FindAllStringSubmatch(page, -1) {
		got = append(got, m[1])
	}
	slices.Sort(got)
	want := append(slices.Collect(maps.Keys(new(results).tables())), hostsBlock)
	if slices.Sort(want); !slices.Equal(got, want) {
		t.Errorf("the page has the markers %q, want %q", got, want)
	}
	if strings.Contains(block().ReplaceAllString(page, ""), "\n|") {
		t.Error("the page has a table without a marker")
	}
}

// benchmarkSources returns the files that report figures.
func benchmarkSources(t *testing.T) []string {
	all := []string{
		read(t, root+"web/e2e/scale.bench.ts"),
		read(t, root+"scripts/runtests/bench.go") + read(t, root+"internal/study/preset/containers.go"),
	}
	var ha string // the helper that names the scenarios is in another file than some of them
	for _, dir := range []string{"internal", "test"} {
		testutil.Must(t, filepath.WalkDir(root+dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, "_test.go") {
				return err
			}
			switch text := read(t, path); {
			case strings.Contains(text, ".recoversWithin("):
				ha += text
			case strings.Contains(text, ".Report(") || strings.Contains(text, "testutil.Ratio("):
				all = append(all, text)
			}
			return nil
		}))
	}
	return append(all, ha)
}

// mentionsFigure reports whether Go or TypeScript code has each part of a figure's name in a string. The first part
// begins a string with its slash, or is the name of a benchmark.
func mentionsFigure(code, name string) bool {
	parts := strings.Split(strings.TrimSuffix(name, "/"), "/")
	if !strings.Contains(code, `"`+parts[0]+"/") && !strings.Contains(code, "\nfunc "+parts[0]+"(") {
		return false
	}
	return !slices.ContainsFunc(parts[1:], func(part string) bool {
		return !regexp.MustCompile(`["/]` + regexp.QuoteMeta(part) + `["/]`).MatchString(code)
	})
}

// A row whose figure no benchmark reports would keep its old value for ever.
func TestEveryPublishedMeasurementHasBenchmark(t *testing.T) {
	sources := benchmarkSources(t)
	for _, l := range lookups(t) {
		hasAllParts := func(text string) bool { return mentionsFigure(text, l.name) }
		if l.name != "" && !slices.ContainsFunc(sources, hasAllParts) {
			t.Errorf("no benchmark reports %q", l.name)
		}
	}
}

func TestEveryExperimentOfThePageIsPlannedAndHasItsMetric(t *testing.T) {
	planned := map[string][]string{}
	for _, e := range plan(t) {
		planned[fullStudy] = append(planned[fullStudy], e.Name)
	}
	for _, name := range preset.BenchNames() {
		planned[benchMigration] = append(planned[benchMigration], "migration-"+name)
	}
	for _, name := range preset.StorageNames() {
		planned[benchStorage] = append(planned[benchStorage], "storage-"+name+"-io")
	}
	sample := testutil.Value(result.Load(root + "internal/study/report/testdata"))(t) // it has some of the experiments
	for _, l := range lookups(t) {
		if l.name == "" && !slices.Contains(planned[l.dir], l.experiment) {
			t.Errorf("%s has no experiment %s", l.dir, l.experiment)
		}
		if e := sample.Find(l.experiment); l.dir == fullStudy && e != nil && e.Stats(l.metric).N == 0 {
			t.Errorf("%s does not measure %s", l.experiment, l.metric)
		}
	}
}

// output is a directory of results.
type output struct {
	studies map[string]*result.Study
	lines   map[string][]any // by file of figures
}

func testHost(cpu, commit string) journal.Host {
	return journal.Host{
		CPU: cpu, Cores: 2, MemoryMiB: 24102, System: "Debian 13", Kernel: "6.12", Commit: commit, QEMU: "10",
		Accel: "tcg",
	}
}

// add records a run that began on that day.
func (o output) add(file string, day int, h journal.Host, figures ...figure.Figure) {
	o.lines[file] = append(o.lines[file], map[string]any{
		"host": h, "began": time.Date(2027, 1, day, 0, 0, 0, 0, time.UTC),
	})
	for _, f := range figures {
		o.lines[file] = append(o.lines[file], f)
	}
}

// completeOutput gives each metric the values 10 to 17, and each figure the value 3.
func completeOutput(t *testing.T) output {
	o, host := output{map[string]*result.Study{}, map[string][]any{}}, testHost("Some CPU", commit)
	for _, dir := range []string{fullStudy, benchMigration, benchStorage} {
		o.studies[dir] = &result.Study{
			Format: result.Format, ID: "id", Settings: result.Settings{MemoryMiB: guestMiB},
			Environment: result.Environment{Host: host},
		}
	}
	measure := func(s *result.Study, spec result.Spec, metrics ...string) {
		if spec.Runs = 8; s.Find(spec.Name) == nil {
			e := &result.Experiment{Spec: spec, Polls: 9, Quorate: 9, Trials: make([]result.Trial, spec.Runs)}
			s.Experiments = append(s.Experiments, e)
		}
		for i := range spec.Runs {
			for _, metric := range metrics {
				s.Find(spec.Name).Trials[i].Set(metric, float64(10+i))
			}
		}
	}
	full := o.studies[fullStudy]
	for _, e := range plan(t) {
		measure(full, e.Spec, result.Acknowledged)
	}
	for _, name := range []string{"dir", "zfs", "zfs-sync", "nfs", "ceph"} {
		full.Environment.Storages = append(full.Environment.Storages, result.Storage{Name: name})
	}
	for _, l := range lookups(t) {
		if l.name == "" {
			measure(o.studies[l.dir], result.Spec{Name: l.experiment}, l.metric, result.DowntimeMS, result.TotalMS)
		} else {
			o.add("m/all", 5, host, figure.Median(l.name, []float64{2, 3, 4}, "ms").Against(2).AtMost(2))
		}
	}
	return o
}

// generate returns the page after an update, and the notes or the error.
func (o output) generate(t *testing.T, page string) (updated, messages string) {
	out := t.TempDir()
	for dir, s := range o.studies {
		testutil.Must(t, os.Mkdir(filepath.Join(out, dir), 0o755))
		testutil.Must(t, s.Save(filepath.Join(out, dir)))
	}
	for file, lines := range o.lines {
		path := filepath.Join(out, "test", "bench", file+".figures")
		testutil.Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		for _, line := range lines {
			testutil.Must(t, figure.Append(path, line))
		}
	}
	path := filepath.Join(out, "page.md")
	testutil.Must(t, os.WriteFile(path, []byte(page), 0o644))
	notes, err := update(path, out)
	return read(t, path), fmt.Sprint(notes, err)
}

// This test fails after a row was added or renamed in only one of the page and tables.go.
func TestWithoutResultsThePageStaysAsItIs(t *testing.T) {
	page := read(t, root+pagePath)
	got, _ := output{}.generate(t, page)
	if diff := cmp.Diff(page, got); diff != "" {
		t.Errorf("(-page +generated):\n%s", diff)
	}
}

func TestEachRowShowsItsNewestResultWithItsCommitAndHost(t *testing.T) {
	page, o := read(t, root+pagePath), completeOutput(t)
	page = regexp.MustCompile(`(?m)^\| [A-Z] \| .*\n`).ReplaceAllString(page, "") // the first host is then A
	other := testHost("Other CPU", "ba9876543210-dirty-1234")
	o.add("a/newer", 6, other, figure.Of("api/median", 1234, "ms").AtMost(60), figure.Of("disk size/raw/move", 5, "ms"),
		figure.Times("api/peak memory", nil))
	o.add("z/older", 4, other, figure.Of("api/median after a change", 1, "ms"))
	s := o.studies[fullStudy]
	s.Find("storage-zfs-recovery").Trials[0].Set(result.Lost, 5)
	s.Find("ksm").Trials[0].Error = "failed"
	for i := range 8 {
		o.studies[benchMigration].Find("migration-idle").Trials[i].Set(result.TunedDowntimeMS, 8)
		o.studies[benchMigration].Find("migration-idle").Trials[i].Set(result.TunedTotalMS, 13)
	}
	got, messages := o.generate(t, page)
	const usual = "3 ms (2–4, median of 3) = 1.5 × 2 ms"
	for _, want := range []string{
		"|---|\n| A | Some CPU, 2 cores, 24 GiB, Debian 13, Linux 6.12 |\n| B | Other CPU, 2 cores, 24 GiB, " +
			"Debian 13, Linux 6.12 |\n\n",
		"; a trial of `ksm` failed | ",
		") **a trial failed** | 01234567, A |\n",
		"| 20,000 guests: median latency | 1.23 s **missed** | ≤ 60 ms | ba987654-dirty, B |\n",
		"| The same just after a change | " + usual + " | ≤ 2 × | 01234567, A |\n",
		"| Peak memory | " + usual + " | ≤ 2 × | 01234567, A |\n",
		"| Live move | " + usual + " | 5 ms | 01234567, A; ba987654-dirty, B |\n",
		"| HA: evaluate all guests | 1.5 × (1–2, median of 3) | ",
		"| ZFS, replicated every 10 s | 100 % | 17 ms (32) | 17 s (8) | 5 of 972 **missed** | 01234567, A |\n",
		"| Lease | 13.5 s (10–17, median of 8) | ",
		"| Idle | 1.69 (1.25–2.13, 8 pairs) **missed** | 1.04 (0.76–1.31, 8 pairs) inconclusive | ",
		"its measurement failed", " and 0 stay as they were",
	} {
		if !strings.Contains(got+messages, want) {
			t.Errorf("the output lacks %q", want)
		}
	}
	if block().ReplaceAllString(got, "") != block().ReplaceAllString(page, "") {
		t.Error("the prose has changed")
	}
	if again, _ := o.generate(t, got); again != got {
		t.Error("a second run changes the page")
	}
	if t.Failed() {
		t.Log(got, messages)
	}
}

func TestARowChangesOnlyIfAllOfItsFiguresHaveAResult(t *testing.T) {
	page, _ := completeOutput(t).generate(t, read(t, root+pagePath))
	o := output{lines: map[string][]any{}}
	o.add("a/lab", 6, testHost("Some CPU", "ba9876543210"),
		figure.Of("idle/CPU", 1, "%"), figure.Of("disk size/raw/move", 5, "ms"))
	got, _ := o.generate(t, page)
	old := strings.Split(page, "\n")
	changed := slices.DeleteFunc(strings.Split(got, "\n"), func(line string) bool { return slices.Contains(old, line) })
	if len(changed) != 1 || !strings.Contains(changed[0], "three nodes | 1 % | | ba987654, ") {
		t.Errorf("got the new lines %q, want only that of the idle agent", changed)
	}
}

func TestUnusableResultsAreReportedAndSkipped(t *testing.T) {
	page := read(t, root+pagePath)
	for want, corrupt := range map[string]func(output){
		"study: it was run with options": func(o output) { o.studies[fullStudy].Settings.Quick = true },
		"study: it is incomplete":        func(o output) { o.studies[fullStudy].Find("ksm").Runs++ },
		"study: it names no commit":      func(o output) { o.studies[fullStudy].Environment.Host.Commit = "" },
		"is newer than this release":     func(o output) { o.studies[fullStudy].Format++ },
		"web.figures is damaged":         func(o output) { o.lines["a/web"] = []any{"text"} },
		"web.figures: it names no commit": func(o output) {
			delete(o.studies, fullStudy)
			o.add("a/web", 1, testHost("Some CPU", "unknown-2027"), figure.Of("idle/CPU", 1, "%"))
		},
	} {
		o := completeOutput(t)
		o.studies, o.lines = map[string]*result.Study{fullStudy: o.studies[fullStudy]}, map[string][]any{}
		corrupt(o)
		if got, messages := o.generate(t, page); !strings.Contains(messages, want) || got != page {
			t.Errorf("got %s, and the page changed: %v; want %q", messages, got != page, want)
		}
	}
}
