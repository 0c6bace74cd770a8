package preset

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/result"
)

// overheadContainers is large enough to average out the heap noise of the agent (Sauh's per-node daemon), and small
// enough that shared libraries still contribute to the figure per container.
const overheadContainers = 5

func containerBenchmarks(runs int) []result.Spec {
	all := []result.Spec{
		{Name: "start", Kind: result.Start, Baseline: true},
		{Name: "disk", Kind: result.IO, Baseline: true},
		{Name: "memory", Kind: result.Overhead, Guests: overheadContainers},
		{Name: "recovery", Kind: result.Recovery, Fault: result.PowerCut, Fencing: pveconf.FenceRedfish},
	}
	for i := range all {
		s := &all[i]
		s.Name, s.Container, s.Storage, s.Runs = "container-"+s.Name, true, sharedDirectory, runs
	}
	return all
}

func benchmarkOf(s result.Spec) string { return strings.TrimPrefix(s.Name, "container-") }

// ContainerBenchNames are the benchmarks that BenchContainers can select.
func ContainerBenchNames() (names []string) {
	for _, s := range containerBenchmarks(0) {
		names = append(names, benchmarkOf(s))
	}
	return names
}

// BenchContainers runs the container benchmarks that o.Only selects, o.Runs times each. What went wrong is in the
// result's Failures; an error means that there is no result.
func BenchContainers(ctx context.Context, o study.Options) (r BenchResult, err error) {
	for _, name := range o.Only {
		if !slices.Contains(ContainerBenchNames(), name) {
			return r, model.Invalidf("only", "unknown benchmark %q: use %s",
				name, strings.Join(ContainerBenchNames(), ", "))
		}
	}
	if o.Runs < 1 {
		return r, model.Invalidf("runs", "at least one run is required, got %d", o.Runs)
	}
	o.MemoryMiB, o.Preset = benchMemoryMiB, &study.Preset{Name: "bench containers"}
	o.Preset.Experiments = slices.DeleteFunc(containerBenchmarks(o.Runs), func(s result.Spec) bool {
		return len(o.Only) > 0 && !slices.Contains(o.Only, benchmarkOf(s))
	})
	out, err := run(ctx, o)
	if err != nil {
		return r, err
	}
	return BenchResult{Host: out.Journal.Host, Rows: containerRows(out.Study), Failures: out.Journal.Failures}, nil
}

// containerRows returns the medians of the benchmarks, and also the slowest recovery. A row without a target passes if
// it was measured.
func containerRows(s *result.Study) (rows []BenchRow) {
	for _, e := range s.Experiments {
		add := func(what, metric, unit string) *BenchRow {
			r := BenchRow{Workload: benchmarkOf(e.Spec), What: what, Unit: unit}
			if own := e.Stats(metric); own.N > 0 {
				r.Sauh, r.Stats, r.Pass = &own.Median, &own, e.Status() == result.Done
			}
			if bare := e.Stats(result.Bare(metric)); bare.N > 0 {
				r.Bare = &bare.Median
			}
			rows = append(rows, r)
			return &rows[len(rows)-1]
		}
		if e.Kind == result.Start {
			r := add("request to first ping", result.StartMS, "ms")
			r.Target = fmt.Sprintf("≤ bare + %d ms", result.ContainerStartLimitMS)
			r.Pass = r.Pass && r.Bare != nil && *r.Sauh <= *r.Bare+result.ContainerStartLimitMS
		}
		if e.Kind == result.IO {
			add("sequential write", result.WriteMiBPS, "MiB/s")
			add("sequential read", result.ReadMiBPS, "MiB/s")
			add("4 KiB write and fsync", result.SyncWriteMS, "ms")
			add("4 KiB random read", result.RandomReadMS, "ms")
			add("4 KiB random reads, 32 in flight", result.ReadsPerS, "1/s")
			add("4 KiB random writes, 32 in flight", result.WritesPerS, "1/s")
		}
		if e.Kind == result.Overhead {
			r := add("overhead per container", result.OverheadMiB, "MiB")
			r.Target = fmt.Sprintf("≤ %d MiB", result.ContainerOverheadLimitMiB)
			r.Pass = r.Pass && *r.Sauh <= result.ContainerOverheadLimitMiB
			add("in its helper processes", result.HelpersMiB, "MiB")
			add("in the node's other processes", result.ServicesMiB, "MiB")
			add("in the kernel", result.KernelMiB, "MiB")
		}
		if e.Kind == result.Recovery {
			add("power cut to first ping, median", result.RecoveryS, "s")
			r := add("power cut to first ping, slowest", result.RecoveryS, "s")
			if r.Sauh != nil {
				r.Sauh = number(e.Stats(result.RecoveryS).Max)
			}
			r.Target = fmt.Sprintf("≤ %d s", result.ContainerRecoveryLimitS)
			r.Pass = r.Pass && *r.Sauh <= result.ContainerRecoveryLimitS
		}
	}
	return rows
}
