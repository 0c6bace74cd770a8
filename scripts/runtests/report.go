package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
)

// event is a line of `go test -json`.
type event struct {
	Action, Package, Test, Output string
	ImportPath, FailedBuild       string
	Elapsed                       float64
}

// id names a test, or with an empty test its package.
type id struct{ pkg, test string }

func (i id) String() string {
	return strings.TrimSpace(strings.TrimPrefix(strings.TrimPrefix(i.pkg, "sauh.dev/sauh/"), "internal/") + " " + i.test)
}

// contains reports whether other is a test of this package, or a subtest of this test.
func (i id) contains(other id) bool {
	return i.pkg == other.pkg && i != other && (i.test == "" || strings.HasPrefix(other.test, i.test+"/"))
}

// result is a test that did not pass, with the reason for the skip or the output of the failure.
type result struct {
	id
	text string
}

// report follows the steps' output, prints the progress and keeps the results. Subtests count as tests.
type report struct {
	out, log       io.Writer
	start, printed time.Time

	passed          int
	failed, skipped []result
	times           []string // one line for each step

	// Of the current step:
	step      step
	began     time.Time
	done      int
	before    struct{ passed, failed, skipped int }
	running   map[id]*strings.Builder // with their output so far
	builds    map[string]string       // compiler output by package
	unclaimed strings.Builder         // output that is no event
}

func newReport(out, log io.Writer) *report { return &report{out: out, log: log, start: time.Now()} }

func (r *report) printf(format string, args ...any) {
	r.printed = time.Now()
	fmt.Fprintf(r.out, "%6s  %s\n", clock(time.Since(r.start)), fmt.Sprintf(format, args...))
}

func clock(d time.Duration) string {
	seconds := int(d.Round(time.Second).Seconds())
	return fmt.Sprintf("%d:%02d", seconds/60, seconds%60)
}

func (r *report) begin(s step, n, of int) {
	r.step, r.began, r.done = s, time.Now(), 0
	r.before.passed, r.before.failed, r.before.skipped = r.passed, len(r.failed), len(r.skipped)
	r.running, r.builds = map[id]*strings.Builder{}, map[string]string{}
	r.unclaimed.Reset()
	r.printf("== step %d of %d: %s", n, of, s.name)
	fmt.Fprintf(r.log, "== %s\n", strings.Join(s.argv, " "))
}

// line takes one line of the step's output.
func (r *report) line(text string) {
	var e event
	if !r.step.events || json.Unmarshal([]byte(text), &e) != nil || e.Action == "" {
		r.unclaimed.WriteString(text)
		r.write(text, true)
		return
	}
	r.write(e.Output, r.step.verbose)
	t := id{e.Package, e.Test}
	switch e.Action {
	case "build-output":
		r.builds[e.ImportPath] += e.Output
	case "start", "run":
		r.running[t] = &strings.Builder{}
	case "output":
		if b := cmp.Or(r.running[t], r.running[id{pkg: t.pkg}]); b != nil {
			b.WriteString(e.Output)
		}
	case "pass", "fail", "skip":
		r.finish(t, e)
	}
}

func (r *report) write(text string, show bool) {
	fmt.Fprint(r.log, text)
	if show && text != "" {
		r.printed = time.Now()
		fmt.Fprint(r.out, text)
	}
}

// finish records the end of a test or package.
func (r *report) finish(t id, e event) {
	output := r.builds[e.FailedBuild]
	if b := r.running[t]; b != nil {
		output += b.String()
	}
	delete(r.running, t)
	if t.test == "" {
		r.finishRest(t, e.Action == "fail")
	}
	switch {
	case e.Action == "fail":
		r.fail(t, output)
	case t.test == "":
	case e.Action == "skip":
		r.skipped = append(r.skipped, result{t, skipReason(output)})
	default:
		r.passed++
	}
	if r.step.perTest && t.test != "" && !strings.Contains(t.test, "/") || !r.step.perTest && t.test == "" {
		r.done++
		status := map[string]string{"pass": "ok", "fail": "FAIL", "skip": "skip"}[e.Action]
		r.printf("[%d/%d] %-4s %s (%.1f s)", r.done, r.step.total, status, cmp.Or(t.test, t.String()), e.Elapsed)
	}
}

// finishRest accounts for the tests of an ended package that have no result. Benchmarks that pass never get one; the
// others were running when the package crashed or timed out.
func (r *report) finishRest(pkg id, failed bool) {
	rest := slices.SortedFunc(maps.Keys(r.running), func(a, b id) int { return cmp.Compare(b.test, a.test) }) // subtests first
	for _, t := range rest {
		if !pkg.contains(t) {
			continue
		}
		output := r.running[t].String()
		delete(r.running, t)
		if !failed || strings.HasPrefix(t.test, "Benchmark") && !crashed(output) {
			r.passed++
		} else {
			r.fail(t, output+"the test did not finish\n")
		}
	}
}

// fail records a failure, unless it only repeats that of a test or subtest inside it.
func (r *report) fail(t id, output string) {
	inner := slices.ContainsFunc(r.failed[r.before.failed:], func(f result) bool { return t.contains(f.id) })
	if inner && len(messages(output)) == 0 {
		return
	}
	r.failed = append(r.failed, result{t, output})
	if !r.step.verbose {
		r.printf("FAIL %s\n%s", t, output)
	}
}

// end closes the step; err is how its command ended.
func (r *report) end(err error) {
	counted := r.passed - r.before.passed + len(r.skipped) - r.before.skipped
	switch {
	case len(r.failed) > r.before.failed:
	case err == nil && !r.step.events:
		r.passed++
	case err != nil:
		r.failStep(err.Error())
	case counted == 0:
		r.failStep("no test ran")
	case r.done < r.step.total:
		r.failStep(fmt.Sprintf("only %d of %d ran", r.done, r.step.total))
	}
	r.times = append(r.times, fmt.Sprintf("%6s  %s: %s", clock(time.Since(r.began)), r.step.name,
		counts(r.passed-r.before.passed, len(r.failed)-r.before.failed, len(r.skipped)-r.before.skipped)))
}

// failStep records a failure that no test accounts for.
func (r *report) failStep(why string) {
	r.failed = append(r.failed, result{id{pkg: r.step.name}, r.unclaimed.String() + why + "\n"})
}

// remind names what is running if nothing was printed for a while.
func (r *report) remind(quiet time.Duration) {
	if time.Since(r.printed) < quiet {
		return
	}
	var names []string
	for t := range r.running {
		if t.test != "" && !strings.Contains(t.test, "/") {
			names = append(names, t.String())
		}
	}
	slices.Sort(names)
	switch {
	case len(names) > 3:
		r.printf("running: %s and %d more", strings.Join(names[:3], ", "), len(names)-3)
	case len(names) > 0:
		r.printf("running: %s", strings.Join(names, ", "))
	case r.step.events:
		r.printf("compiling")
	default:
		r.printf("running: %s", r.step.name)
	}
}

func (r *report) ok() bool { return len(r.failed) == 0 }
