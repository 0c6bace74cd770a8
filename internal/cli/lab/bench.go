package lab

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/preset"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
)

// errTargetMissed means that a benchmark result missed its target.
var errTargetMissed = errors.New("some targets were missed; see the table for details")

func benchCommand(env *command.Env) *cobra.Command {
	return command.Group("bench", "Run benchmarks on this host",
		"  sudo sauh bench migration\n  sudo sauh bench storage\n  sudo sauh bench containers",
		benchMigration(env), benchStorage(env), benchContainers(env))
}

func benchMigration(env *command.Env) *cobra.Command {
	o := study.Options{Version: env.Version, Name: "bench"}
	var insecure bool
	cmd := &cobra.Command{
		Use:   "migration",
		Short: "Benchmark live migration against bare QMP",
		Long: `Start a three-node lab on this host and migrate guests in alternating pairs, with Sauh and with
plain QMP commands on the same QEMU. Requires root and changes nothing outside the lab. A full run
takes a long time; use --only to select benchmarks.

The exit status is 1 if a target is missed. A ratio misses its target only if its 95 % confidence
interval lies above 1.1. If the interval includes 1.1, the verdict is inconclusive: increase --runs.`,
		Example: "  sudo sauh bench migration\n  sudo sauh bench migration --only idle,dirty-50 --runs 80 " +
			"--output json",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := findGuestBinary(&o); err != nil {
			return err
		}
		o.Progress = env.Stdout
		if out.Structured() {
			o.Progress = env.Stderr
		}
		r, err := preset.BenchMigration(cmd.Context(), o, insecure)
		if err != nil {
			return err
		}
		if err := out.Print(r, func(w io.Writer) { printBench(w, r, insecure) }); err != nil {
			return err
		}
		if out.Structured() {
			printRatioVerdict(env.Stderr, r.Rows, insecure)
		}
		if !r.Passed() {
			return errTargetMissed
		}
		return nil
	}
	f := cmd.Flags()
	f.IntVar(&o.Runs, "runs", result.UsefulPairs,
		fmt.Sprintf("number of pairs of migrations per workload; an interval requires %d", result.MinPairs))
	f.BoolVar(&insecure, "insecure", false, "transfer guest memory unencrypted, with both Sauh and bare QMP")
	f.StringSliceVar(&o.Only, "only", nil, "run only these benchmarks: "+strings.Join(preset.BenchNames(), ", "))
	f.StringVar(&o.Out, "out", "out/bench", "output directory for report.html, probe records and node logs")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", o.Name, "lab name")
	return cmd
}

func printBench(w io.Writer, r preset.BenchResult, insecure bool) {
	rows := [][]string{{
		"WORKLOAD", "METRIC", "SAUH", "BARE QMP", "RATIO", "EQUAL PRIORITY", "RATIO", "95 % INTERVAL", "PAIRS",
		"TARGET", "VERDICT",
	}}
	for _, b := range r.Rows {
		verdict := "pass"
		if !b.Pass {
			verdict = "FAIL"
		} else if b.Paired != nil && b.Paired.Outcome != result.Met {
			verdict = string(b.Paired.Outcome)
		}
		baselines := make([]string, 6)
		if b.Ratio != nil {
			baselines = []string{
				journal.Value(b.Bare, b.Unit), fmt.Sprintf("%.2f ×", *b.Ratio),
				journal.Value(b.Tuned, b.Unit), fmt.Sprintf("%.2f ×", b.Paired.Median),
				b.Paired.Interval(), strconv.Itoa(b.Paired.Pairs),
			}
		}
		row := append([]string{b.Workload, b.What, journal.Value(b.Sauh, b.Unit)}, baselines...)
		rows = append(rows, append(row, b.Target, verdict))
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
	printRatioVerdict(w, r.Rows, insecure)
	printFailures(w, r.Failures)
}

// printRatioVerdict counts the outcomes of the ratios, and shows how to resolve the inconclusive ones.
func printRatioVerdict(w io.Writer, rows []preset.BenchRow, insecure bool) {
	outcomes, pairs := map[result.Outcome]int{}, 0
	var inconclusive, counts []string
	for _, b := range rows {
		if b.Paired == nil {
			continue
		}
		if outcomes[b.Paired.Outcome]++; b.Paired.Outcome == result.Inconclusive {
			inconclusive, pairs = append(inconclusive, b.Workload), max(pairs, b.Paired.Pairs)
		}
	}
	for _, o := range []result.Outcome{result.Met, result.Missed, result.Inconclusive} {
		if outcomes[o] > 0 {
			counts = append(counts, fmt.Sprintf("%d %s", outcomes[o], o))
		}
	}
	if counts != nil {
		fmt.Fprintf(w, "\nThe target of %g applies to the second ratio, that of the pairs with equal priority: %s.\n",
			result.BaselineRatio, strings.Join(counts, ", "))
	}
	if inconclusive != nil {
		fmt.Fprintf(w,
			"This run cannot tell whether the inconclusive ratios are within it. For more pairs, run:\n  %s\n",
			report.BenchCommand(slices.Compact(inconclusive), result.MorePairs(pairs), insecure))
	}
}

func printFailures(w io.Writer, all []journal.Failure) {
	for _, f := range all {
		fmt.Fprintf(w, "\nfailed: %s\n  %s\n", f.Step, strings.ReplaceAll(f.Reason, "\n", "\n  "))
	}
}

// errStorageBenchIncomplete means that the storage benchmark failed on at least one storage.
var errStorageBenchIncomplete = errors.New(
	"the benchmark did not complete on every storage; see the report for details",
)

func benchStorage(env *command.Env) *cobra.Command {
	o := study.Options{Version: env.Version, Name: "bench"}
	cmd := &cobra.Command{
		Use:   "storage",
		Short: "Compare storage types under the same workload",
		Long: "Start a three-node lab on this host, set up each storage type, and run the same guest workload on\n" +
			"each. Requires root and changes nothing outside the lab. A full run takes several minutes; use\n" +
			"--only to select storages. The exit status is 1 if the benchmark does not complete on a storage.",
		Example: "  sudo sauh bench storage\n  sudo sauh bench storage --only local,ceph --output json",
		Args:    command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := findGuestBinary(&o); err != nil {
			return err
		}
		o.Progress = env.Stdout
		if out.Structured() {
			o.Progress = env.Stderr
		}
		r, err := preset.BenchStorage(cmd.Context(), o)
		if err != nil {
			return err
		}
		if err := out.Print(r, func(w io.Writer) { printStorages(w, &r) }); err != nil {
			return err
		}
		if len(r.Failures) > 0 {
			return errStorageBenchIncomplete
		}
		return nil
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Only, "only", nil, "compare only these storages: "+strings.Join(preset.StorageNames(), ", "))
	f.StringVar(&o.Out, "out", "out/bench-storage", "output directory for report.html, summary.json and node logs")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", o.Name, "lab name")
	return cmd
}

func printStorages(w io.Writer, r *journal.Comparison) {
	head := []string{"METRIC", "UNIT"}
	for _, s := range r.Storages {
		head = append(head, strings.ToUpper(s.Name))
	}
	rows := [][]string{head}
	for _, m := range journal.StorageMeasures() {
		row := []string{m.Name, m.Unit}
		for _, s := range r.Storages {
			row = append(row, s.Cell(m.Key))
		}
		rows = append(rows, row)
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
	fmt.Fprintln(w)
	for _, s := range r.Storages {
		fmt.Fprintf(w, "%s: %s\n", s.Name, s.GoodFor)
		if s.Missing != "" {
			fmt.Fprintf(w, "  %s\n", s.Missing)
		}
	}
	printFailures(w, r.Failures)
}

func benchContainers(env *command.Env) *cobra.Command {
	o := study.Options{Version: env.Version, Name: "bench"}
	cmd := &cobra.Command{
		Use:   "containers",
		Short: "Benchmark containers against bare LXC",
		Long: "Start a three-node lab on this host, and measure a container's start time against bare " +
			"lxc-start, its\n" +
			"disk against a plain loop mount, its memory overhead, and its recovery from a power cut. Requires\n" +
			"root and changes nothing outside the lab. A full run takes a few minutes; use --only to select\n" +
			"benchmarks. The exit status is 1 if a target is missed.",
		Example: "  sudo sauh bench containers\n  sudo sauh bench containers --only start,memory --runs 3 " +
			"--output json",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := findGuestBinary(&o); err != nil {
			return err
		}
		o.Progress = env.Stdout
		if out.Structured() {
			o.Progress = env.Stderr
		}
		r, err := preset.BenchContainers(cmd.Context(), o)
		if err != nil {
			return err
		}
		if err := out.Print(r, func(w io.Writer) { printContainers(w, r) }); err != nil {
			return err
		}
		if !r.Passed() {
			return errTargetMissed
		}
		return nil
	}
	f := cmd.Flags()
	f.IntVar(&o.Runs, "runs", 5, "number of trials of each benchmark")
	f.StringSliceVar(&o.Only, "only", nil,
		"run only these benchmarks: "+strings.Join(preset.ContainerBenchNames(), ", "))
	f.StringVar(&o.Out, "out", "out/bench-containers", "output directory for report.html, probe records and node logs")
	f.StringVar(&o.GuestBinary, "guest-binary", "",
		"path to the probe guest binary (default: the installed sauh-guest)")
	f.StringVar(&o.Name, "name", o.Name, "lab name")
	return cmd
}

func printContainers(w io.Writer, r preset.BenchResult) {
	rows := [][]string{{"BENCHMARK", "METRIC", "SAUH", "BARE LXC", "TARGET", "VERDICT"}}
	for _, b := range r.Rows {
		verdict, bare := "pass", ""
		if !b.Pass {
			verdict = "FAIL"
		} else if b.Target == "" {
			verdict = "info"
		}
		if b.Bare != nil {
			bare = journal.Value(b.Bare, b.Unit)
		}
		rows = append(rows, []string{b.Workload, b.What, journal.Value(b.Sauh, b.Unit), bare, b.Target, verdict})
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
	printFailures(w, r.Failures)
}
