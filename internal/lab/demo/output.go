package demo

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"
	"time"

	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/report"
)

// prepareOut makes the directory for the report and removes what an earlier run left in it.
func (d *demo) prepareOut() error {
	probes := filepath.Join(d.Out, "probes")
	for _, old := range []string{probes, d.logsPath(), d.summaryPath(), d.reportPath(), d.dataPath()} {
		if err := os.RemoveAll(old); err != nil {
			return fmt.Errorf("clear %s: %w", d.Out, err)
		}
	}
	if err := os.MkdirAll(probes, 0o755); err != nil {
		return fmt.Errorf("create %s: %w", d.Out, err)
	}
	return nil
}

func (d *demo) summaryPath() string { return filepath.Join(d.Out, "summary.json") }
func (d *demo) reportPath() string  { return filepath.Join(d.Out, "report.html") }

// dataPath is all that the page was made from, for those who compare runs.
func (d *demo) dataPath() string { return filepath.Join(d.Out, "run.json") }
func (d *demo) logsPath() string { return filepath.Join(d.Out, "logs") }

// keepLogs copies the nodes' logs, which go with the room.
func (d *demo) keepLogs() error {
	for _, n := range d.run.Nodes {
		if err := os.CopyFS(filepath.Join(d.logsPath(), n), os.DirFS(d.room.Log(n))); err != nil {
			return fmt.Errorf("save the logs of %s: %w", n, err)
		}
	}
	return nil
}

// finish closes what is open and judges. Nothing runs in the background any more.
func (d *demo) finish() {
	d.run.Length = d.clock.now()
	d.closeWindow()
	for i := range d.run.Timeline {
		spans := d.run.Timeline[i].Spans
		for j := range spans {
			if spans[j].To == 0 {
				spans[j].To = d.run.Length
			}
		}
	}
	d.closeUps()
	d.run.Host.LoadEnd = report.LoadAverage()
	d.run.Parameters = judge(&d.run)
}

// writeReport writes both files and prints the table.
func (d *demo) writeReport() error {
	summary, err := report.Summary(&d.run)
	if err != nil {
		return err
	}
	page, err := report.HTML(&d.run)
	if err != nil {
		return err
	}
	data, err := json.Marshal(&d.run)
	if err != nil {
		return err
	}
	err = errors.Join(os.WriteFile(d.summaryPath(), summary, 0o644), os.WriteFile(d.reportPath(), page, 0o644), os.WriteFile(d.dataPath(), data, 0o644))
	if err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	printTable(d.Stdout, &d.run)
	fmt.Fprintf(d.Stdout, "\nreport   %s\nsummary  %s\n\n", d.reportPath(), d.summaryPath())
	return nil
}

// printTable prints each parameter's checks, the parts of each recovery, any problems, and the verdict.
func printTable(w io.Writer, r *report.Run) {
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
			fmt.Fprintf(t, "%s\t%s\t%s\t%s\t%s\t%s\n",
				name, c.Name, c.Target, report.Value(c.Measured, c.Unit), verdict, cmp.Or(c.ReferenceText(), "-"))
			name = ""
		}
	}
	if len(r.Failovers) > 0 {
		fmt.Fprintln(t, "\nPOWER CUT\tFENCED BY\tSAUH'S PART\tGUEST BOOT\tRECOVERY")
	}
	for _, f := range r.Failovers {
		fmt.Fprintf(t, "%s, %s\t%s\t%s\t%s\t%s\n",
			f.Node, f.Kind, f.FencedBy, formatSeconds(f.ToStart()), formatSeconds(f.Boot()), formatSeconds(f.ToAnswer()))
	}
	_ = t.Flush() // standard output that is gone has nobody to tell
	fmt.Fprintln(w, "\nOnly the targets decide the verdict. Reference values are what a fast, idle machine achieves.")
	printProblems(w, "warning", r.Warnings)
	printProblems(w, "failed", r.Failures)
	fmt.Fprintf(w, "\nverdict: %s, after %s\n", passFail(r.Passed()), r.Length.Round(time.Second))
}

func printProblems(w io.Writer, label string, all []report.Failure) {
	for _, f := range all {
		reason := strings.ReplaceAll(f.Reason, "\n", "\n  ")
		fmt.Fprintf(w, "\n%s after %s: %s\n  %s\n", label, f.At.Round(100*time.Millisecond), f.Step, reason)
	}
}

func formatSeconds(d time.Duration, measured bool) string {
	if !measured {
		return report.Value(nil, "s")
	}
	return fmt.Sprintf("%.1f s", d.Seconds())
}

func passFail(ok bool) string {
	if ok {
		return "pass"
	}
	return "FAIL"
}

// inRoom runs a program in the room's own network, from where the guests are seen.
func (d *demo) inRoom(ctx context.Context, args ...string) error {
	if out, err := d.room.Exec(ctx, lab.RoomName, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return nil
}
