package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/testutil/figure"
)

// benchAreas returns the areas (named groups of steps) of `make bench`. They are sized for the time budgets in
// docs/development/testing.md.
func benchAreas(src source) []area {
	benchmarks := func(name string, dirs []string, pattern, benchtime string) []step {
		s := goTest(name, dirs, "-p", "1", "-timeout", "1h", "-run", "^$", "-bench", pattern, "-benchtime", benchtime)
		s.verbose = true
		return []step{s}
	}
	measurements := func(name string, labs int) area {
		files := src.where(func(f testFile) bool { return f.tagged("measure") && measuredArea(f) == name })
		stepsWithout := func(done []string) []step {
			tests := slices.DeleteFunc(files.tests(), func(test string) bool { return slices.Contains(done, test) })
			if len(tests) == 0 {
				return nil
			}
			s := withParallelLabs(labStep("measurements: "+name, files, tests), labs)
			s.verbose = true
			return []step{s}
		}
		return area{name: name, steps: stepsWithout(nil), stepsWithout: stepsWithout}
	}
	preset := func(name string, flags ...string) area {
		argv := []string{"bin/sauh", "bench", name, "--guest-binary", "bin/sauh-guest", "--out", "out/bench-" + name}
		return area{
			name: name, steps: []step{{name: "sauh bench " + name, argv: append(argv, flags...), verbose: true}},
		}
	}
	runs := func(usual int) string { return fmt.Sprint("--runs=", figure.Runs(usual)) }
	onDemand := func(a area) area {
		a.onDemand = true
		return a
	}

	backupDirs := []string{"./test/backup", "./internal/backup/repo"}
	unitDirs := src.where(func(f testFile) bool {
		return isUnitTest(f) && len(f.benchmarks) > 0 && !slices.Contains(backupDirs, f.dir)
	}).dirs()
	containers := preset("containers", runs(2)) // its study.json lacks the targets
	const keepOutput = `exec "$@" --output json >"$` + figure.FileVariable + rowsSuffix + `"`
	containers.steps[0].argv = append([]string{"sh", "-c", keepOutput, "sh"}, containers.steps[0].argv...)
	containers.collect = collectContainers
	// `make study` runs the long series of migrations. Six pairs are the fewest that give a confidence interval.
	migration := preset("migration", runs(6), "--only=idle,transfers,dirty-50,dirty-200,drain")
	migration.steps = append(migration.steps, measurements("migration", 1).steps...)
	long := measurements("long", 1)
	long.stepsWithout = nil
	long.steps = append(long.steps, benchmarks("large backups", backupDirs, "LargeDisk|RestoreOneFile", "1x")...)
	return []area{
		{name: "unit", steps: benchmarks("benchmarks", unitDirs, ".", "300ms")},
		measurements("lab", 1),
		measurements("ha", busyLabs), // they mostly wait for timers
		measurements("web", 1), measurements("commands", 1),
		migration, containers,
		{name: "backup", steps: benchmarks("backup benchmarks", backupDirs[:1], "^BenchmarkBackup$", "1x")},
		onDemand(preset("storage")), onDemand(long), onDemand(measurements("stock", 1)),
	}
}

// measuredArea is the area of `make bench` that a file of measurements belongs to.
func measuredArea(f testFile) string {
	if f.dir == "./test/stock" {
		return "stock"
	}
	switch f.name {
	case "measure", "measure_address", "measure_ceph", "measure_outage", "measure_scenarios":
		return "ha"
	case "measure_commands", "measure_drain":
		return "commands"
	case "measure_migration":
		return "migration"
	case "measure_targets":
		return "long"
	case "web_measure":
		return "web"
	}
	return "lab"
}

// measure returns a variant of runSteps whose steps append their figures (measured values) to the area's .figures file.
// A line with the host and the time precedes the figures of each run, because an area may be continued on another
// machine.
func (h history) measure(a area) func(context.Context, []step, *report) []*progress {
	return func(ctx context.Context, steps []step, r *report) (ran []*progress) {
		path, err := filepath.Abs(h.path(a.name, ".figures"))
		if err == nil {
			host := journal.DescribeHost(model.Version{Commit: h.revision})
			err = figure.Append(path, map[string]any{"host": host, "began": time.Now()})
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
			Hand                         float64 // the baseline with bare LXC
			Pass                         bool
			Stats                        struct {
				N        int
				Min, Max float64
			}
		}
		Failures []journal.Failure
	}
	text, err := os.ReadFile(figures + rowsSuffix)
	if err != nil || len(text) == 0 { // without output, the command has failed and reported why
		return err
	}
	if err := json.Unmarshal(text, &output); err != nil {
		return err
	}
	for _, row := range output.Rows {
		f := figure.Figure{
			Name: "containers/" + row.Workload + "/" + row.What, Unit: row.Unit, Baseline: row.Hand, Target: row.Target,
			Missed: !row.Pass, Unmeasured: row.Sauh == nil,
			Statistic: "median", N: row.Stats.N, Min: row.Stats.Min, Max: row.Stats.Max,
		}
		if strings.HasSuffix(row.What, "slowest") {
			f = f.Highest()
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
