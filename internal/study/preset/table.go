package preset

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
)

// printTable prints each parameter's checks, the parts of each recovery, any problems, and the verdict.
func printTable(w io.Writer, r *journal.Run) {
	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "PARAMETER\tCHECK\tTARGET\tMEASURED\tVERDICT\tREFERENCE")
	for _, p := range r.Parameters {
		name := p.Name
		for _, c := range p.Checks {
			verdict := passFail(c.Pass)
			if c.Informational {
				verdict = "info"
			}
			measured := journal.Value(c.Measured, c.Unit)
			if c.Low != nil {
				measured += fmt.Sprintf(" (%.2f–%.2f)", *c.Low, *c.High)
			}
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n",
				name, c.Name, c.Target, measured, verdict, cmp.Or(c.ReferenceText(), "-"))
			name = ""
		}
	}
	if len(r.Failovers) > 0 {
		fmt.Fprintln(t, "\nPOWER CUT\tFENCED BY\tSAUH'S PART\tGUEST BOOT\tRECOVERY")
	}
	for _, f := range r.Failovers {
		fmt.Fprintf(t, "%s, %s\t%s\t%s\t%s\t%s\n",
			f.Node, f.Kind, f.FencedBy, formatSeconds(f.TimeToStart()), formatSeconds(f.BootTime()),
			formatSeconds(f.TimeToResponse()))
	}
	_ = t.Flush() // a failure to write to standard output cannot be reported
	fmt.Fprintln(w, "\nOnly the targets decide the verdict. Reference values are what a fast, idle machine achieves.")
	if ratio := gapRatio(r); ratio != nil {
		fmt.Fprintf(w, "The ratio is %s.\nFor a more precise one, run `%s`.\n", checkRatio(ratio).Note,
			report.BenchCommand([]string{result.Transfers}, result.MorePairs(ratio.Pairs), false))
	}
	printProblems(w, "warning", r.Warnings)
	printProblems(w, "failed", r.Failures)
	fmt.Fprintf(w, "\nverdict: %s, after %s\n", passFail(r.Passed()), r.Length.Round(time.Second))
}

func printProblems(w io.Writer, label string, all []journal.Failure) {
	for _, f := range all {
		reason := strings.ReplaceAll(f.Reason, "\n", "\n  ")
		fmt.Fprintf(w, "\n%s after %s: %s\n  %s\n", label, f.At.Round(100*time.Millisecond), f.Step, reason)
	}
}

func formatSeconds(d time.Duration, measured bool) string {
	if !measured {
		return journal.Value(nil, "s")
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}

func passFail(ok bool) string {
	if ok {
		return "pass"
	}
	return "FAIL"
}
