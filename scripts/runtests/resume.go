package main

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Outcomes of an area, which is a named group of tests.
const (
	passed     = "passed"
	failed     = "failed"
	unfinished = "unfinished"
)

// record is the result of one area on one revision.
type record struct {
	Outcome string `json:"outcome"`
	// Finished: the area's last run reached its end, whatever the outcome.
	Finished bool `json:"finished,omitempty"`
	// Turn orders the areas, so that the one that has waited longest runs first. It is when the area last finished, or
	// last used a whole time budget without completing a test.
	Turn time.Time `json:"turn,omitzero"`
	// Completed are the lab tests (those that run a real cluster) that passed. A resumed area does not repeat them.
	Completed []string `json:"completed,omitempty"`
	// Skipped counts the tests that the area's last run skipped.
	Skipped int `json:"skipped,omitempty"`
}

// history is a directory with the files REVISION/AREA.json and REVISION/AREA.log.
type history struct {
	dir, revision string
	// isBenchmark is set if the areas are benchmarks, which also write REVISION/AREA.figures.
	isBenchmark bool
	// keepFailed is set if a finished area that failed is not repeated. A missed target is a result too.
	keepFailed bool
}

// revision names the state of the work tree: the commit, and a hash of uncommitted changes if there are any.
func revision(ctx context.Context) string {
	const changes = `git diff --binary HEAD && git ls-files -z --others --exclude-standard | xargs -0r sha256sum`
	commit, err := exec.CommandContext(ctx, "git", "rev-parse", "--short=12", "HEAD").Output()
	diff, diffErr := exec.CommandContext(ctx, "sh", "-c", changes).Output()
	switch name := strings.TrimSpace(string(commit)); {
	case err != nil || diffErr != nil: // so that no other run matches this revision
		return "unknown-" + time.Now().UTC().Format("20060102T150405")
	case len(diff) > 0:
		return fmt.Sprintf("%s-dirty-%.4x", name, sha256.Sum256(diff))
	default:
		return name
	}
}

func (h history) path(area, extension string) string {
	return filepath.Join(h.dir, h.revision, area+extension)
}

// readRecord treats a missing or damaged file as an area that has not run.
func readRecord(path string) record {
	var rec record
	if text, err := os.ReadFile(path); err != nil || json.Unmarshal(text, &rec) != nil {
		return record{}
	}
	return rec
}

func (h history) read(area string) record { return readRecord(h.path(area, ".json")) }

func (h history) write(area string, rec record) error {
	text, err := json.MarshalIndent(rec, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(h.path(area, ".json"), append(text, '\n'), 0o644)
}

// lastTurn returns the latest [record.Turn] of an area on any revision.
func (h history) lastTurn(area string) time.Time {
	var last time.Time
	paths, _ := filepath.Glob(filepath.Join(h.dir, "*", area+".json")) // the pattern is valid
	for _, path := range paths {
		if turn := readRecord(path).Turn; turn.After(last) {
			last = turn
		}
	}
	return last
}

// due returns the areas that have not passed on this revision, the one that has waited longest first.
func (h history) due(areas []area) []area {
	areas = slices.DeleteFunc(slices.Clone(areas), func(a area) bool {
		rec := h.read(a.name)
		return rec.Outcome == passed || h.keepFailed && rec.Finished
	})
	slices.SortStableFunc(areas, func(a, b area) int { return h.lastTurn(a.name).Compare(h.lastTurn(b.name)) })
	return areas
}

// run runs areas until ctx ends and records each result. With resume, it leaves out what has passed on this revision.
// The run fails as long as one of the areas has failed there.
func (h history) run(ctx context.Context, areas []area, resume bool, r *report) error {
	if err := os.MkdirAll(filepath.Join(h.dir, h.revision), 0o755); err != nil {
		return err
	}
	if !resume {
		for _, a := range areas {
			if err := h.write(a.name, record{Turn: h.lastTurn(a.name)}); err != nil {
				return err
			}
		}
	}
	todo := areas
	if resume {
		todo = h.due(areas)
	}
	for i, a := range todo {
		if ctx.Err() == nil {
			if err := h.runArea(ctx, a, i == 0, r); err != nil {
				return err
			}
		}
	}
	for _, a := range areas {
		if r.ok() && h.read(a.name).Outcome == failed {
			r.failed = append(r.failed, result{
				id{pkg: "area " + a.name}, "failed in an earlier run: " + h.path(a.name, ".log"),
			})
		}
	}
	return nil
}

func (h history) runArea(ctx context.Context, a area, first bool, r *report) error {
	log, err := os.OpenFile(h.path(a.name, ".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer func(all io.Writer) { r.log = all }(r.log)
	r.log = io.MultiWriter(r.log, log)

	rec := h.read(a.name)
	before, failures := len(rec.Completed), len(r.failed)
	steps := a.steps
	if a.stepsWithout != nil && before > 0 {
		steps = a.stepsWithout(rec.Completed)
	}
	run := runSteps
	if h.isBenchmark {
		run = h.measure(a)
	}
	rec.Skipped = 0
	for _, p := range run(ctx, steps, r) {
		rec.Skipped += len(p.stepTally.skipped)
		// If the package itself failed, any of its tests may be the cause.
		if !slices.ContainsFunc(p.stepTally.failed, func(f result) bool { return f.test == "" }) {
			rec.Completed = append(rec.Completed, p.completed...)
		}
	}
	rec.Finished = ctx.Err() == nil
	switch outOfTime := errors.Is(context.Cause(ctx), errOutOfTime); {
	case ctx.Err() == nil && len(r.failed) == failures:
		rec.Outcome, rec.Turn = passed, time.Now()
	case len(r.failed) > failures && (ctx.Err() == nil || outOfTime):
		rec.Outcome, rec.Turn = failed, time.Now()
	case outOfTime && first && len(rec.Completed) == before: // it needs a larger budget, and must not block the others
		rec.Outcome, rec.Turn = cmp.Or(rec.Outcome, unfinished), time.Now()
	default:
		rec.Outcome = cmp.Or(rec.Outcome, unfinished)
	}
	return errors.Join(log.Close(), h.write(a.name, rec))
}

// status says what is known about each area on this revision.
func (h history) status(all []area) []string {
	names := map[string][]string{}
	for _, a := range all {
		rec := h.read(a.name)
		outcome := cmp.Or(rec.Outcome, "not run")
		if outcome == unfinished && len(rec.Completed) > 0 {
			a.name += fmt.Sprintf(" (%d done)", len(rec.Completed))
		} else if rec.Skipped > 0 {
			a.name += fmt.Sprintf(" (%d skipped)", rec.Skipped)
		}
		names[outcome] = append(names[outcome], a.name)
	}
	lines := []string{fmt.Sprintf("Areas on this revision (results in %s):", filepath.Join(h.dir, h.revision))}
	for _, outcome := range []string{passed, failed, unfinished, "not run"} {
		if len(names[outcome]) > 0 {
			lines = append(lines,
				fmt.Sprintf("%6d  %s: %s", len(names[outcome]), outcome, strings.Join(names[outcome], ", ")))
		}
	}
	return lines
}
