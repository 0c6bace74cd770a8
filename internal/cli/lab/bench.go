package lab

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/lab/demo"
	"sauh.dev/sauh/internal/lab/report"
)

// errBench means that a number is worse than its target.
var errBench = errors.New("not every target was reached: the table says which")

func benchCommand(env *command.Env) *cobra.Command {
	return command.Group("bench", "Measure Sauh on this machine", "  sudo sauh bench migration\n  sudo sauh bench storage", benchMigration(env), benchStorage(env))
}

func benchMigration(env *command.Env) *cobra.Command {
	o := demo.BenchOptions{Options: demo.Options{Version: env.Version, Name: "bench"}}
	cmd := &cobra.Command{
		Use:   "migration",
		Short: "Measure live migration beside the same QEMU driven by bare QMP commands",
		Long: "Build a machine room of three nodes on this machine and move guests in it, by Sauh and by hand in turns. It needs root, changes\n" +
			"nothing outside of the room, and takes some 20 minutes; --only picks parts of it. The exit status is 1 if a target was missed.",
		Example: "  sudo sauh bench migration\n  sudo sauh bench migration --only idle,dirty-50 --runs 7 --output json",
		Args:    command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.GuestBinary == "" {
			var err error
			if o.GuestBinary, err = besideProgram("sauh-guest"); err != nil {
				return err
			}
		}
		o.Stdout = env.Stdout
		if out.Structured() {
			o.Stdout = env.Stderr
		}
		r, err := demo.Bench(cmd.Context(), o)
		if err != nil {
			return err
		}
		if err := out.Print(r, func(w io.Writer) { printBench(w, r) }); err != nil {
			return err
		}
		if !r.Passed() {
			return errBench
		}
		return nil
	}
	f := cmd.Flags()
	f.IntVar(&o.Pairs, "runs", 7, "moves for each workload, by Sauh and by hand each")
	f.BoolVar(&o.Insecure, "insecure", false, "the guests' memory travels in the clear, by Sauh and by hand; usually both encrypt it")
	f.StringSliceVar(&o.Only, "only", nil, "measure only these: "+strings.Join(demo.BenchNames(), ", "))
	f.StringVar(&o.Out, "out", "out/bench", "directory for the probes' records and the nodes' logs")
	f.StringVar(&o.GuestBinary, "guest-binary", "", "the probe guest's program (default: sauh-guest beside this program)")
	f.StringVar(&o.Name, "name", o.Name, "name of the room")
	return cmd
}

func printBench(w io.Writer, r demo.BenchResult) {
	rows := [][]string{{"WORKLOAD", "MEASURED", "SAUH", "BY HAND", "RATIO", "TARGET", "VERDICT"}}
	for _, b := range r.Rows {
		verdict := "FAIL"
		if b.Pass {
			verdict = "pass"
		}
		ratio := ""
		if b.Ratio != nil {
			ratio = fmt.Sprintf("%.2f ×", *b.Ratio)
		}
		hand := ""
		if b.Hand != nil {
			hand = report.Value(b.Hand, b.Unit)
		}
		rows = append(rows, []string{b.Workload, b.What, report.Value(b.Sauh, b.Unit), hand, ratio, b.Target, verdict})
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
	for _, f := range r.Failures {
		fmt.Fprintf(w, "\nfailed: %s\n  %s\n", f.Step, strings.ReplaceAll(f.Reason, "\n", "\n  "))
	}
}

// errStorages means that the comparison has holes.
var errStorages = errors.New("not every storage could be measured to the end: the report says why")

func benchStorage(env *command.Env) *cobra.Command {
	o := demo.StoragesOptions{Options: demo.Options{Version: env.Version, Name: "bench"}}
	cmd := &cobra.Command{
		Use:   "storage",
		Short: "Compare storages by the same guest and the same work",
		Long: "Build a machine room of three nodes on this machine, set each storage up in it, and have one guest work on each in turn. It needs root, changes\n" +
			"nothing outside of the room, and takes some minutes; --only picks storages. The exit status is 1 if one could not be measured to the end.",
		Example: "  sudo sauh bench storage\n  sudo sauh bench storage --only local,ceph --output json",
		Args:    command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if o.GuestBinary == "" {
			var err error
			if o.GuestBinary, err = besideProgram("sauh-guest"); err != nil {
				return err
			}
		}
		o.Stdout = env.Stdout
		if out.Structured() {
			o.Stdout = env.Stderr
		}
		r, err := demo.CompareStorages(cmd.Context(), o)
		if err != nil {
			return err
		}
		if err := out.Print(r, func(w io.Writer) { printStorages(w, &r) }); err != nil {
			return err
		}
		if len(r.Failures) > 0 {
			return errStorages
		}
		return nil
	}
	f := cmd.Flags()
	f.StringSliceVar(&o.Only, "only", nil, "compare only these: "+strings.Join(demo.StorageNames(), ", "))
	f.StringVar(&o.Out, "out", "out/bench-storage", "directory for report.html, summary.json and the nodes' logs")
	f.StringVar(&o.GuestBinary, "guest-binary", "", "the probe guest's program (default: sauh-guest beside this program)")
	f.StringVar(&o.Name, "name", o.Name, "name of the room")
	return cmd
}

func printStorages(w io.Writer, r *report.Comparison) {
	head := []string{"MEASURED", "UNIT"}
	for _, s := range r.Storages {
		head = append(head, strings.ToUpper(s.Name))
	}
	rows := [][]string{head}
	for _, l := range r.Lines() {
		row := []string{l.Measure.Name, l.Measure.Unit}
		for _, c := range l.Cells {
			row = append(row, c.Text)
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
	for _, f := range r.Failures {
		fmt.Fprintf(w, "\nfailed: %s\n  %s\n", f.Step, strings.ReplaceAll(f.Reason, "\n", "\n  "))
	}
}
