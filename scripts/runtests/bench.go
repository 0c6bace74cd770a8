package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/testutil/figure"
)

func benchAreas(src source) []area {
	benchmarks := func(name string, dirs []string, flags ...string) []step {
		s := goTest(name, dirs, append([]string{"-p", "1", "-timeout", "1h", "-run", "^$", "-bench", "."}, flags...)...)
		s.verbose = true
		return []step{s}
	}
	backupDirs := []string{"./test/backup", "./internal/backup/repo"}
	dirs := src.where(func(f testFile) bool {
		return isUnitTest(f) && len(f.benchmarks) > 0 && !slices.Contains(backupDirs, f.dir)
	}).dirs()
	all := []area{{name: "unit", steps: benchmarks("benchmarks", dirs)}}
	for _, name := range []string{"lab", "ha", "web", "stock"} {
		files := src.where(func(f testFile) bool { return f.tagged("measure") && measuredArea(f) == name })
		without := func(done []string) []step {
			tests := slices.DeleteFunc(files.tests(), func(test string) bool { return slices.Contains(done, test) })
			if len(tests) == 0 {
				return nil
			}
			s := labStep("measurements: "+name, files, tests)
			s.verbose = true
			return []step{s}
		}
		all = append(all, area{name: name, steps: without(nil), without: without})
	}
	for _, name := range []string{"migration", "storage", "containers"} {
		argv := []string{"bin/sauh", "bench", name, "--guest-binary", "bin/sauh-guest", "--out", "out/bench-" + name}
		a := area{name: name}
		if name == "containers" { // its study.json lacks the targets
			const keepOutput = `exec "$@" --output json >"$` + figure.FileVariable + rowsSuffix + `"`
			argv, a.collect = append([]string{"sh", "-c", keepOutput, "sh"}, argv...), collectContainers
		}
		a.steps = []step{{name: "sauh bench " + name, argv: argv, verbose: true}}
		all = append(all, a)
	}
	return append(all, area{name: "backup", steps: benchmarks("backup benchmarks", backupDirs, "-benchtime", "1x")})
}

// measure returns a runSteps that has the steps append to the area's file of figures. A line with the host precedes the
// figures of each run, because an area may be continued on another machine.
func (h history) measure(a area) func(context.Context, []step, *report) []*progress {
	return func(ctx context.Context, steps []step, r *report) (ran []*progress) {
		path, err := filepath.Abs(h.path(a.name, ".figures"))
		if err == nil {
			host := journal.DescribeHost(model.Version{Commit: h.revision})
			err = figure.Append(path, map[string]journal.Host{"host": host})
		}
		if err == nil {
			steps = slices.Clone(steps)
			for i := range steps {
				steps[i].env = append(slices.Clone(steps[i].env), figure.FileVariable+"="+path)
			}
			if ran = runSteps(ctx, steps, r); a.collect != nil && ctx.Err() == nil {
				err = a.collect(path, io.MultiWriter(r.out, r.log))
			}
		}
		if err != nil {
			r.failed = append(r.failed, result{id{pkg: "area " + a.name}, "record the figures: " + err.Error()})
		}
		return ran
	}
}

// rowsSuffix extends the path of the figures to that of the output of `sauh bench containers`.
const rowsSuffix = ".rows"

// collectContainers prints and records the rows of `sauh bench containers --output json`.
func collectContainers(figures string, out io.Writer) error {
	var output struct {
		Rows []struct {
			Workload, What, Unit, Target string
			Sauh                         *float64
			Hand                         float64
			Pass                         bool
		}
		Failures []journal.Failure
	}
	text, err := os.ReadFile(figures + rowsSuffix)
	if err != nil || len(text) == 0 { // without output, the command has failed and said why
		return err
	}
	if err := json.Unmarshal(text, &output); err != nil {
		return err
	}
	for _, row := range output.Rows {
		f := figure.Figure{
			Name: "containers/" + row.Workload + "/" + row.What, Unit: row.Unit, Baseline: row.Hand, Target: row.Target,
			Missed: !row.Pass, What: row.What, Unmeasured: row.Sauh == nil,
		}
		if row.Sauh != nil {
			f.Value = *row.Sauh
		}
		fmt.Fprintln(out, f)
		if err := figure.Append(figures, f); err != nil {
			return err
		}
	}
	for _, f := range output.Failures {
		fmt.Fprintf(out, "failed: %s: %s\n", f.Step, f.Reason)
	}
	return nil
}
