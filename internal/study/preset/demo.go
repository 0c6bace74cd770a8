// Package preset implements `sauh lab demo` and `sauh bench` as fixed lists of the study's experiments, and derives
// their tables and JSON formats from the results.
//
// It measures nothing. Invariant: those formats keep the fields of the first release, and a target that was not
// measured is not met. Start reading with [Demo].
package preset

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/report"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

const (
	demoMemoryMiB = 256
	// demoMigrations is the number of the demo's migrations on shared storage.
	demoMigrations = 6
	// The names of the demo's guests in the journal. The first is migrated, and the second runs on the node that fails.
	migratingName, failingName = "guest 100", "guest 101"
	kindWorker, kindLeader     = testbed.Worker, testbed.ManagerAndLeader
	sharedDirectory            = "dir"
)

// ErrVerdict means that the demo ran, and a target was missed or an experiment failed.
var ErrVerdict = errors.New("the demo did not meet its targets")

// Demo runs six migrations, two power cuts and the migration of a local disk in the lab, prints a table, and writes the
// report, also of a run that failed or was interrupted.
// Errors: ErrVerdict; any other means that no report was written.
func Demo(ctx context.Context, o study.Options) error {
	powerCut := func(name, fencing string, leader bool) result.Spec {
		return result.Spec{
			Name: name, Kind: result.Recovery, Storage: sharedDirectory, Fault: result.PowerCut, Fencing: fencing,
			Leader: leader, Runs: 1,
			Load: result.ParallelWrites,
		}
	}
	o.MemoryMiB, o.Storages = demoMemoryMiB, []string{"local"}
	o.Preset = &study.Preset{
		Name: "demo", Bystander: true, LocalFilesGuest: true, OptionalBaseline: true, AfterTrial: addFenceReason,
		Experiments: []result.Spec{
			{
				Name: "migration-transfers", Kind: result.Migration, Storage: sharedDirectory, Load: result.Transfers,
				Baseline: true, Runs: demoMigrations,
			},
			powerCut("recovery-power-redfish", pveconf.FenceRedfish, false),
			powerCut("recovery-leader-lease", result.FenceLease, true),
			{
				Name: "storage-local-integrity-migration", Kind: result.Migration, Storage: "local",
				Load: result.ParallelWrites, Runs: 1,
			},
		},
	}
	out, err := run(ctx, o)
	if err != nil {
		return err
	}
	r := out.Journal
	completeDemo(r)
	summary, summaryErr := journal.Summary(r)
	data, dataErr := json.Marshal(r)
	if err := cmp.Or(summaryErr, dataErr); err != nil {
		return err
	}
	if err := cmp.Or(write(o.Out, "summary.json", summary), write(o.Out, "run.json", data)); err != nil {
		return err
	}
	printTable(o.Progress, r)
	dir, _ := filepath.Abs(o.Out) // the run has resolved it before
	fmt.Fprintf(o.Progress, "\nreport   %s\nsummary  %s\n\n",
		filepath.Join(dir, "report.html"), filepath.Join(dir, "summary.json"))
	if !r.Passed() {
		return ErrVerdict
	}
	return nil
}

// run runs a preset and writes its report. An experiment that was skipped counts as a failure.
func run(ctx context.Context, o study.Options) (study.Outcome, error) {
	out, err := study.Run(ctx, o)
	if err != nil {
		return out, err
	}
	for _, e := range out.Study.WithStatus(result.Skipped) {
		out.Journal.Failures = append(out.Journal.Failures, journal.Failure{Step: e.Name, Reason: e.Skipped})
	}
	err = report.WriteHTML(o.Out, out.Study)
	return out, err
}

func write(dir, name string, data []byte) error {
	if err := os.WriteFile(filepath.Join(dir, name), data, 0o644); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

// completeDemo adds the references, the definitions and the verdict. A node that was fenced by another method than
// planned is a warning, because a fallback to the lease is correct behavior.
func completeDemo(r *journal.Run) {
	for i := range r.Failovers {
		f := &r.Failovers[i]
		f.StartLimit, f.AnswerLimit = references(*f)
		if f.Kind == kindWorker && f.FencedBy == journal.FencedByLease {
			r.Warnings = append(r.Warnings, journal.Failure{
				At: f.Fenced, Step: "identify the fence method",
				Reason: fmt.Sprintf("%s was fenced by lease instead of BMC: %s", f.Node, f.FenceReason),
			})
		}
	}
	r.Definitions, r.Parameters = report.Definitions(), judge(r)
}

// addFenceReason completes the last failover from the agents' logs.
func addFenceReason(r *journal.Run, logDirs []string) {
	if len(r.Failovers) == 0 || r.Failovers[len(r.Failovers)-1].FencedBy == "" {
		return
	}
	var logs []string
	for _, dir := range logDirs {
		text, _ := os.ReadFile(filepath.Join(dir, "sauh-agent.log")) // the reason is optional
		logs = append(logs, string(text))
	}
	f := &r.Failovers[len(r.Failovers)-1]
	f.FenceReason = cmp.Or(f.FenceReason, fenceReason(f.Node, logs))
}

// fenceReason returns the reason for the last attempt to fence node in the logs of the agents (Sauh's per-node
// daemons), "" if there was none. The HA manager's log is the only record of it: etcd stores that a node is fenced, but
// not why.
func fenceReason(node string, logs []string) string {
	entry := regexp.MustCompile(`(?m)^time=(\S+) level=\S+ msg=("(?:[^"\\]|\\.)*")`)
	var reason string
	var last time.Time
	for _, m := range entry.FindAllStringSubmatch(strings.Join(logs, "\n"), -1) {
		at, timeErr := time.Parse(time.RFC3339, m[1])
		message, quoteErr := strconv.Unquote(m[2])
		why, ok := strings.CutPrefix(message, "ha: "+ha.FenceNode{Node: node}.Why())
		if timeErr == nil && quoteErr == nil && ok && why != "" && !at.Before(last) {
			reason, last = why, at
		}
	}
	return reason
}
