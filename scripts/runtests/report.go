package main

import (
	"cmp"
	"encoding/json"
	"errors"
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
	return strings.TrimSpace(strings.TrimPrefix(strings.TrimPrefix(i.pkg, "sauh.dev/sauh/"), "internal/") + " " +
		i.test)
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

// tally is the results of a step or a run. Subtests count as tests.
type tally struct {
	passed          int
	failed, skipped []result
}

// report prints the progress of a run and keeps its results.
type report struct {
	out, log       io.Writer
	start, printed time.Time
	tally
	times []string // one line for each step
}

// progress follows the output of one step.
type progress struct {
	*report
	step        step
	stepTally   tally
	began       time.Time
	done        int
	stopping    bool                    // the time is up, and the tests that end now have not failed
	completed   []string                // tests of a step with perTest that passed
	running     map[id]*strings.Builder // with their output so far
	paused      map[id]bool             // waiting for their turn
	builds      map[string]string       // compiler output by package
	plainOutput strings.Builder         // output that is not a JSON event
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

func (r *report) begin(s step) *progress {
	r.printf("== %s", s.name)
	fmt.Fprintf(r.log, "== %s\n", strings.Join(s.argv, " "))
	return &progress{
		report: r, step: s, began: time.Now(),
		running: map[id]*strings.Builder{}, paused: map[id]bool{}, builds: map[string]string{},
	}
}

// line takes one line of the step's output.
func (p *progress) line(text string) {
	var e event
	if !p.step.jsonEvents || json.Unmarshal([]byte(text), &e) != nil || e.Action == "" {
		p.plainOutput.WriteString(text)
		p.write(text, true)
		return
	}
	p.write(e.Output, p.step.verbose)
	if p.stopping {
		return
	}
	t := id{e.Package, e.Test}
	switch e.Action {
	case "build-output":
		p.builds[e.ImportPath] += e.Output
	case "start", "run":
		p.running[t] = &strings.Builder{}
	case "pause", "cont":
		p.paused[t] = e.Action == "pause"
	case "output":
		if b := cmp.Or(p.running[t], p.running[id{pkg: t.pkg}]); b != nil {
			b.WriteString(e.Output)
		}
	case "pass", "fail", "skip":
		p.finish(t, e)
	}
}

func (p *progress) write(text string, show bool) {
	fmt.Fprint(p.log, text)
	if show && text != "" {
		p.printed = time.Now()
		fmt.Fprint(p.out, text)
	}
}

// finish records the end of a test or package.
func (p *progress) finish(t id, e event) {
	output := p.builds[e.FailedBuild]
	if b := p.running[t]; b != nil {
		output += b.String()
	}
	delete(p.running, t)
	if t.test == "" {
		p.finishRemaining(t, e.Action == "fail")
	}
	switch {
	case e.Action == "fail":
		p.fail(t, output)
	case t.test == "":
	case e.Action == "skip":
		p.stepTally.skipped = append(p.stepTally.skipped, result{t, skipReason(output)})
	default:
		p.stepTally.passed++
	}
	if p.step.perTest && t.test != "" && !strings.Contains(t.test, "/") || !p.step.perTest && t.test == "" {
		p.done++
		if p.step.perTest && e.Action == "pass" {
			p.completed = append(p.completed, t.test)
		}
		status := map[string]string{"pass": "ok", "fail": "FAIL", "skip": "skip"}[e.Action]
		p.printf("[%d/%d] %-4s %s (%.1f s)", p.done, p.step.total, status, cmp.Or(t.test, t.String()), e.Elapsed)
	}
}

// finishRemaining accounts for the tests of an ended package that have no result. Benchmarks that pass never get one;
// the others were running when the package crashed or timed out.
func (p *progress) finishRemaining(pkg id, failed bool) {
	// subtests first
	rest := slices.SortedFunc(maps.Keys(p.running), func(a, b id) int { return cmp.Compare(b.test, a.test) })
	for _, t := range rest {
		if !pkg.contains(t) {
			continue
		}
		output := p.running[t].String()
		delete(p.running, t)
		if !failed || strings.HasPrefix(t.test, "Benchmark") && !crashed(output) {
			p.stepTally.passed++
		} else {
			p.fail(t, output+"the test did not finish\n")
		}
	}
}

// fail records a failure, unless it only repeats that of a test or subtest inside it.
func (p *progress) fail(t id, output string) {
	inner := slices.ContainsFunc(p.stepTally.failed, func(f result) bool { return t.contains(f.id) })
	if inner && len(messages(output)) == 0 {
		return
	}
	p.stepTally.failed = append(p.stepTally.failed, result{t, output})
	if !p.step.verbose {
		p.printf("FAIL %s\n%s", t, output)
	}
}

// end closes the step and adds its results to those of the run; err is how its command ended.
func (p *progress) end(err error) {
	switch {
	case len(p.stepTally.failed) > 0 || errors.Is(err, errOutOfTime):
	case err == nil && p.step.setupOnly:
	case err == nil && !p.step.jsonEvents:
		p.stepTally.passed++
	case err != nil:
		p.failStep(err.Error())
	case p.stepTally.passed+len(p.stepTally.skipped) == 0:
		p.failStep("no test ran")
	case p.done < p.step.total:
		p.failStep(fmt.Sprintf("only %d of %d ran", p.done, p.step.total))
	}
	p.passed += p.stepTally.passed
	p.failed, p.skipped = append(p.failed, p.stepTally.failed...), append(p.skipped, p.stepTally.skipped...)
	line := fmt.Sprintf("%6s  %s", clock(time.Since(p.began)), p.step.name)
	if !p.step.setupOnly || !p.stepTally.ok() {
		line += ": " + p.stepTally.String()
	}
	p.times = append(p.times, line)
}

// failStep records a failure that no test accounts for.
func (p *progress) failStep(why string) {
	p.stepTally.failed = append(p.stepTally.failed, result{id{pkg: p.step.name}, p.plainOutput.String() + why + "\n"})
}

// printRunning names the running tests if nothing was printed for the duration quiet.
func (p *progress) printRunning(quiet time.Duration) {
	if time.Since(p.printed) < quiet {
		return
	}
	var names []string
	for t := range p.running {
		if t.test != "" && !strings.Contains(t.test, "/") && !p.paused[t] {
			names = append(names, t.String())
		}
	}
	slices.Sort(names)
	switch {
	case len(names) > 3:
		p.printf("running: %s and %d more", strings.Join(names[:3], ", "), len(names)-3)
	case len(names) > 0:
		p.printf("running: %s", strings.Join(names, ", "))
	case p.step.jsonEvents:
		p.printf("compiling")
	default:
		p.printf("running: %s", p.step.name)
	}
}

func (t tally) ok() bool { return len(t.failed) == 0 }

func (t tally) String() string {
	return fmt.Sprintf("%d passed, %d failed, %d skipped", t.passed, len(t.failed), len(t.skipped))
}
