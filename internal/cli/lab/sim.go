package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/sim"
)

// simCommand is `sauh sim`, which runs the cluster's state machines under injected faults. It needs no running cluster.
func simCommand(env *command.Env) *cobra.Command {
	o := simOptions{env: env}
	cmd := &cobra.Command{
		Use: "sim", Short: "Simulate cluster faults and verify that no disk ever has two writers",
		Example: "  sauh sim --seeds 1000\n  sauh sim --seed 42 --trace\n  sauh sim --seconds 3600\n" +
			"  sauh sim scenarios FILE.json",
		Args: command.Args(),
	}
	f := cmd.Flags()
	f.IntVar(&o.seeds, "seeds", 1000, "number of simulation runs, each with its own seed")
	f.Uint64Var(&o.first, "first", 0, "first seed")
	f.IntVar(&o.seconds, "seconds", 0, "run simulations for this many seconds (overrides --seeds)")
	f.Int64Var(&o.seed, "seed", -1, "run only this seed (0 or greater)")
	f.BoolVar(&o.trace, "trace", false, "with --seed: print every event")
	f.StringVar(&o.faultList, "faults", "", "with --seed: inject only these faults, such as 0,3, or none")
	f.BoolVar(&o.shrink, "shrink", true, "shrink the first failing run to a minimal set of faults")
	f.StringVar(&o.mutation, "mutation", "", "inject this bug; see 'sauh sim mutations'")
	f.IntVar(&o.workers, "workers", 2, "number of parallel runs")
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		o.out = out
		if err := o.check(cmd); err != nil {
			return err
		}
		if o.seed >= 0 {
			return o.runOne(cmd)
		}
		return o.runMany(cmd.Context())
	}
	cmd.AddCommand(simScenarios(env), simMutations(env))
	return cmd
}

type simOptions struct {
	env                 *command.Env
	out                 *command.Printer
	seeds, seconds      int
	first               uint64
	seed                int64
	trace, shrink       bool
	faultList, mutation string
	workers             int
}

// check rejects invalid flags, and combinations in which a flag would be ignored.
func (o *simOptions) check(cmd *cobra.Command) error {
	given := cmd.Flags().Changed
	for _, f := range []struct {
		name       string
		value, min int64
	}{
		{"seed", o.seed, 0},
		{"seeds", int64(o.seeds), 1},
		{"seconds", int64(o.seconds), 1},
		{"workers", int64(o.workers), 1},
	} {
		if given(f.name) && f.value < f.min {
			return command.UsageError(cmd, "--%s must be at least %d, not %d", f.name, f.min, f.value)
		}
	}
	one, many := []string{"faults", "trace"}, []string{"seeds", "seconds", "first"}
	for _, f := range one {
		if given(f) && !given("seed") {
			return command.UsageError(cmd, "--%s requires --seed", f)
		}
	}
	for _, f := range many {
		if given(f) && given("seed") {
			return command.UsageError(cmd, "--seed cannot be combined with --%s", f)
		}
	}
	switch {
	case o.trace && o.out.Structured():
		return command.UsageError(cmd, "--trace cannot be combined with --output")
	case o.mutation != "" && !sim.KnownMutation(o.mutation):
		return command.UsageError(cmd, "unknown mutation %q; run 'sauh sim mutations' to list them", o.mutation)
	case given("faults") && strings.HasPrefix(o.mutation, sim.SyncPrefix):
		return command.UsageError(cmd, "--faults does not apply to synchronous replication; omit it for %s", o.mutation)
	}
	return nil
}

// faults returns the plan's faults that --faults selects: numbers separated by commas, or none.
func (o *simOptions) faults(cmd *cobra.Command, plan sim.Plan) ([]sim.Fault, error) {
	if o.faultList == "none" {
		return nil, nil
	}
	var out []sim.Fault
	for s := range strings.SplitSeq(o.faultList, ",") {
		i, err := strconv.Atoi(s)
		if err != nil || i < 0 || i >= len(plan.Faults) {
			return nil, command.UsageError(cmd,
				"seed %d has no fault %q: it has %d, numbered from 0; use none to inject no faults",
				o.seed, s, len(plan.Faults))
		}
		out = append(out, plan.Faults[i])
	}
	return out, nil
}

// runOne runs one simulation and prints it.
func (o *simOptions) runOne(cmd *cobra.Command) error {
	opts := sim.Options{Seed: uint64(o.seed), Mutation: o.mutation}
	if cmd.Flags().Changed("faults") {
		var err error
		if opts.Faults, err = o.faults(cmd, sim.PlanOf(opts.Seed)); err != nil {
			return err
		}
		opts.Given = true
	}
	if o.trace {
		opts.Trace = o.env.Stdout
	}
	r := sim.Run(opts)
	if err := o.out.Print(r, func(w io.Writer) { printRun(w, r) }); err != nil {
		return err
	}
	if r.Violation == nil {
		return nil
	}
	o.printShrunk(opts, r)
	return fmt.Errorf("seed %d: %s", r.Seed, r.Violation)
}

// printShrunk prints a minimal set of faults that violates the same invariant.
func (o *simOptions) printShrunk(opts sim.Options, r sim.Result) {
	if !o.shrink || o.out.Structured() {
		return
	}
	mutation := ""
	if o.mutation != "" {
		mutation = " --mutation " + o.mutation
	}
	// the model of synchronous replication has no fault plan to shrink
	if strings.HasPrefix(string(r.Violation.Rule), sim.SyncPrefix) {
		o.env.Say("replay: sauh sim --seed %d --trace%s", r.Seed, mutation)
		return
	}
	s := sim.Shrink(opts, r)
	plan := sim.PlanOf(r.Seed)
	var keep []string
	for _, f := range s.Plan.Faults {
		keep = append(keep, strconv.Itoa(slices.Index(plan.Faults, f)))
	}
	if len(keep) == 0 {
		keep = []string{"none"}
	}
	replay := fmt.Sprintf("sauh sim --seed %d --faults %s --trace%s", r.Seed, strings.Join(keep, ","), mutation)
	o.env.Say("shrunk to %d of %d faults: %s\n  %s", len(s.Plan.Faults), len(r.Plan.Faults), replay, s.Violation)
}

func printRun(w io.Writer, r sim.Result) {
	for i, f := range r.Plan.Faults {
		fmt.Fprintf(w, "%3d %s\n", i, f)
	}
	verdict := "no invariant violated"
	if r.Violation != nil {
		verdict = r.Violation.String()
	}
	output.Fields(w, "Seed", strconv.FormatUint(r.Seed, 10), "Events", output.Number(r.Events), "Nodes fenced",
		output.Number(r.Fencings),
		"Guest moves", output.Number(r.Moves), "Node resets", output.Number(r.Resets), "Verdict", verdict)
}

// runMany runs simulations for a range of seeds and prints a summary.
func (o *simOptions) runMany(ctx context.Context) error {
	seeds := o.seeds
	if o.seconds > 0 {
		seeds = 0
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(o.seconds)*time.Second)
		defer cancel()
	}
	sum := sim.Many{
		First: o.first, Seeds: seeds, Workers: o.workers, Mutation: o.mutation, Now: o.env.Now,
	}.Simulate(ctx)
	if err := o.out.Print(sum, func(w io.Writer) { printRuns(w, sum) }); err != nil {
		return err
	}
	if len(sum.Broken) == 0 {
		return nil
	}
	r := sum.Broken[0]
	o.printShrunk(sim.Options{Seed: r.Seed, Mutation: o.mutation}, r)
	return fmt.Errorf("%d of %d runs violated an invariant; the first is seed %d: %s",
		len(sum.Broken), sum.Seeds, r.Seed, r.Violation)
}

func printRuns(w io.Writer, s sim.Summary) {
	output.Fields(w, "Runs", fmt.Sprintf("%d (%.1f/s)", s.Seeds, s.RunsPerSecond), "Simulated",
		fmt.Sprintf("%.1f h (%.1f h/s)", s.Hours, s.HoursPerSecond),
		"Faults", output.Number(s.Faults), "Nodes fenced", output.Number(s.Fencings), "Fence device actions",
		output.Number(s.FenceTriggers), "Node resets", output.Number(s.Resets),
		"Guest moves", output.Number(s.Moves), "Late writes", output.Number(s.LateWrites), "Failed runs",
		strconv.Itoa(len(s.Broken)))
	rows := [][]string{{"FAULT", "INJECTED"}}
	for _, k := range slices.Sorted(maps.Keys(s.Injected)) {
		rows = append(rows, []string{string(k), strconv.Itoa(s.Injected[k])})
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
	for i, r := range s.Broken {
		if i == 20 {
			fmt.Fprintf(w, "… and %d more\n", len(s.Broken)-i)
			break
		}
		fmt.Fprintf(w, "seed %d: %s\n", r.Seed, r.Violation)
	}
}

// simScenarios runs the scenarios of a file.
func simScenarios(env *command.Env) *cobra.Command {
	only, trace := "", false
	cmd := &cobra.Command{
		Use: "scenarios FILE", Short: "Run scenarios from a file and check their expected outcomes",
		Example: "  sauh sim scenarios ha-scenarios.json --only test-basic1",
		Args:    command.Args("a scenario file"),
	}
	cmd.Flags().StringVar(&only, "only", "", "run only this scenario")
	cmd.Flags().BoolVar(&trace, "trace", false, "with --only: print every event")
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case trace && only == "":
			return command.UsageError(cmd, "--trace requires --only")
		case trace && out.Structured():
			return command.UsageError(cmd, "--trace cannot be combined with --output")
		}
		file, err := os.Open(args[0])
		if err != nil {
			return fmt.Errorf("read scenarios: %w", err)
		}
		defer file.Close()
		all, err := sim.ReadScenarios(file)
		if err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		var verdicts []sim.Verdict
		bad := 0
		for i := range all {
			if only != "" && all[i].Name != only {
				continue
			}
			var w io.Writer
			if trace {
				w = env.Stdout
			}
			v := sim.RunScenario(&all[i], w)
			if !v.OK {
				bad++
			}
			verdicts = append(verdicts, v)
		}
		switch {
		case len(all) == 0:
			return fmt.Errorf("%s contains no scenarios: expected {\"scenarios\": […]}", args[0])
		case len(verdicts) == 0:
			return fmt.Errorf("%s has no scenario %q", args[0], only)
		}
		if err := out.Print(verdicts, func(w io.Writer) { printVerdicts(w, verdicts) }); err != nil {
			return err
		}
		if bad > 0 {
			return fmt.Errorf("%d of %d scenarios differ", bad, len(verdicts))
		}
		return nil
	}
	return cmd
}

func printVerdicts(w io.Writer, verdicts []sim.Verdict) {
	for _, v := range verdicts {
		word := "matches"
		switch {
		case v.Accepted != "":
			word = "accepted: " + v.Accepted
		case !v.OK:
			word = "DIFFERS: " + strings.Join(v.Differs, "; ")
		case v.Balance != "":
			word += ", " + v.Balance
		case v.Recovery > 0:
			word += fmt.Sprintf(", recovers in %d %% of the reference time", v.Recovery)
		}
		fmt.Fprintf(w, "%-64s %s\n", v.Name, word)
	}
}

// simMutations lists the bugs that can be injected.
func simMutations(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "mutations", Short: "List the bugs that can be injected to test the simulator",
		Example: "  sauh sim mutations --find", Args: command.Args(),
	}
	find, seeds := false, 10_000
	cmd.Flags().BoolVar(&find, "find", false, "inject each bug and simulate until a run detects it")
	cmd.Flags().IntVar(&seeds, "seeds", seeds, "with --find: maximum number of runs")
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case cmd.Flags().Changed("seeds") && !find:
			return command.UsageError(cmd, "--seeds requires --find")
		case seeds < 1:
			return command.UsageError(cmd, "--seeds must be at least 1, not %d", seeds)
		}
		all := sim.Mutations()
		var missed error
		if find {
			missed = findMutations(cmd.Context(), all, seeds)
		}
		return errors.Join(out.Print(all, func(w io.Writer) {
			rows := [][]string{{"NAME", "FOUND BY SEED", "INVARIANT", "DESCRIPTION"}}
			for _, mu := range all {
				seed := strconv.FormatUint(mu.Seed, 10)
				if mu.Rule == notFound {
					seed = ""
				}
				rows = append(rows, []string{mu.Name, seed, string(mu.Rule), mu.What})
			}
			output.Table(w, rows...)
		}), missed)
	}
	return cmd
}

// notFound replaces the violated invariant of a mutation that no run detected.
const notFound = "not found"

// findMutations records the seed that detects each mutation, and the invariant that it violates. An undetected mutation
// is an error.
func findMutations(ctx context.Context, all []sim.Mutation, seeds int) error {
	var missed []string
	for i := range all {
		r, ok := sim.Find(ctx, all[i], seeds, 2)
		if !ok {
			missed = append(missed, all[i].Name)
			all[i].Seed, all[i].Rule = 0, notFound
			continue
		}
		all[i].Seed, all[i].Rule = r.Seed, r.Violation.Rule
	}
	if ctx.Err() == nil && len(missed) > 0 {
		return fmt.Errorf("%d of %d mutations were not detected within %d runs: %s",
			len(missed), len(all), seeds, strings.Join(missed, ", "))
	}
	return ctx.Err()
}
