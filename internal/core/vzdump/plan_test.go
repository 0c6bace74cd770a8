package vzdump_test

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata" // for machines without zone files

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestJobIsDueOncePerScheduledTime(t *testing.T) {
	berlin := testutil.Value(time.LoadLocation("Europe/Berlin"))(t)
	// Each step is the time in UTC, followed by what the planner must decide then. 02:30 in Berlin is 01:30 in winter.
	for name, c := range map[string]struct{ settings, steps string }{
		"a new job waits":  {"", "01-10T01:31, 01-11T01:29, 01-11T01:30 due, 01-11T01:30, 01-12T01:31 due"},
		"missed":           {"", "01-10T00:00, 01-13T12:00 missed, 01-13T12:01, 01-14T01:30 due"},
		"back just before": {"", "01-10T00:00, 01-13T01:33 due, 01-13T01:34"},
		"repeat-missed":    {"repeat-missed=1", "01-10T00:00, 01-13T12:00 due, 01-13T12:01, 01-14T01:30 due"},
		"disabled":         {"enabled=0", "01-10T00:00, 01-10T01:30"},
		"small step back":  {"", "01-10T01:00, 01-10T01:30 due, 01-10T01:00, 01-10T01:30, 01-11T01:30 due"},
		"large step back":  {"", "01-10T01:00, 01-10T01:30 due, 01-09T12:00, 01-10T01:30, 01-11T01:30 due"},
		"wrong year":       {"", "01-10T00:00, 12-01T12:00 missed, 01-10T00:05, 01-10T01:30 due"},
		"summer time":      {"", "03-28T12:00, 03-29T00:59, 03-29T01:00 due, 03-29T01:30, 03-30T00:30 due"},
		"winter time":      {"", "10-24T12:00, 10-25T00:30 due, 10-25T01:30, 10-26T01:30 due"},
		"hourly in winter": {"schedule=*:30", "10-25T00:00, 10-25T00:30 due, 10-25T01:30 due, 10-25T02:30 due"},
	} {
		var p vzdump.Plan
		var got []string
		j := vzdump.NewJob("j", params("all=1 schedule=02:30 "+c.settings))
		for step := range strings.SplitSeq(c.steps, ", ") {
			at, _, _ := strings.Cut(step, " ")
			due, missed := p.Tick(j, testutil.Value(time.Parse("2006-01-02T15:04", "2026-"+at))(t).In(berlin))
			got = append(got, at+map[bool]string{true: " due"}[due]+map[bool]string{true: " missed"}[missed])
		}
		if diff := cmp.Diff(strings.Split(c.steps, ", "), got); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestANotificationSummarizesTheRun(t *testing.T) {
	n := vzdump.Report{
		Node: "n1", JobID: "nightly", UPID: "UPID:n1", Error: "1 of 2 backups failed: disk full",
		Outcomes: []vzdump.Outcome{
			{Volume: "nas:backup/config", Size: 2048, Duration: time.Second},
			{VMID: 100, Name: "web\tx", Duration: time.Minute, Error: "disk full"},
		},
	}.Notification()
	const want = `Job: nightly
Task: UPID:n1

Errors:
guest 100: disk full

Total running time: 1m1s
Total size: 2.0 KiB

VMID  Name                   Status  Time  Size     Backup
-     cluster configuration  ok      1s    2.0 KiB  nas:backup/config
100   web x                  err     1m0s  0 B      -`
	if diff := cmp.Diff(want, n.Message); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(params("type=vzdump hostname=n1 job-id=nightly"), n.Fields); diff != "" ||
		n.Severity != "error" {
		t.Error(n.Severity, diff)
	}
}

func TestNotificationTemplateReceivesBackupReport(t *testing.T) {
	r := vzdump.Report{Node: "n1", Outcomes: []vzdump.Outcome{{VMID: 100, Name: "db", Size: 2048, Error: "full"}}}
	n := r.Notification()
	n.Data = r.TemplateData()
	got := n.Override("demo", time.UTC, func(string) []byte {
		return []byte("{{status-text}}; {{error}}; {{human-bytes total-size}}; {{table guest-table}}")
	})
	const want = "backup failed; guest 100: full; 2.0 KiB; VMID Name Status Time Size Filename 100 db err 0s 2.0 KiB"
	if text := strings.Join(strings.Fields(got.Message), " "); text != want {
		t.Errorf("got %q", text)
	}
}
