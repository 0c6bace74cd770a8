package vzdump

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/units"
)

// maxFailure bounds the summary of a run's failures, in bytes. The task's log has all of them.
const maxFailure = 1000

// Report is the result of a backup run on one node.
type Report struct {
	Node string
	// JobID and UPID are "" if the run had no job or no task.
	JobID, UPID string
	Outcomes    []Outcome
	// Error is a failure of the run as a whole.
	Error string
}

func (o Outcome) subject() string {
	if o.VMID == 0 {
		return "cluster configuration"
	}
	return "guest " + o.VMID.String()
}

func (r Report) failures() (lines []string) {
	for _, o := range r.Outcomes {
		if o.Error != "" {
			lines = append(lines, o.subject()+": "+notify.OneLine(o.Error))
		}
	}
	repeated := func(o Outcome) bool { return o.Error != "" && strings.HasSuffix(r.Error, o.Error) }
	if r.Error != "" && !slices.ContainsFunc(r.Outcomes, repeated) {
		lines = append(lines, notify.OneLine(r.Error))
	}
	return lines
}

// Failure summarizes the failures in one line, and is "" if there are none.
func (r Report) Failure() string {
	return limits.CutMiddle(strings.Join(r.failures(), "; "), maxFailure)
}

// Notification returns the message about the run. Its title, fields and severities are those of Proxmox VE.
func (r Report) Notification() notify.Notification {
	n := notify.Notification{
		Severity: notify.Info, Title: "vzdump backup status (" + r.Node + "): backup successful",
		Fields: map[string]string{notify.FieldType: notify.Backup, notify.FieldHostname: r.Node},
	}
	var b strings.Builder
	if r.JobID != "" {
		n.Fields[notify.FieldJob] = r.JobID
		fmt.Fprintf(&b, "Job: %s\n", r.JobID)
	}
	if r.UPID != "" {
		fmt.Fprintf(&b, "Task: %s\n", r.UPID)
	}
	if failures := r.failures(); len(failures) > 0 { // before the table, because a long message is cut at its end
		n.Severity, n.Title = notify.Error, "vzdump backup status ("+r.Node+"): backup failed"
		fmt.Fprintf(&b, "\nErrors:\n%s\n", strings.Join(failures, "\n"))
	}
	if len(r.Outcomes) > 0 {
		r.writeTable(&b)
	}
	r.writeOmissions(&b)
	n.Message = strings.TrimSpace(b.String())
	return n
}

func (r Report) writeTable(b *strings.Builder) {
	var total Outcome
	for _, o := range r.Outcomes {
		total.Size, total.Duration = total.Size+o.Size, total.Duration+o.Duration
	}
	fmt.Fprintf(b, "\nTotal running time: %s\nTotal size: %s\n\n", total.Duration.Round(time.Second),
		units.FormatBytes(total.Size))
	w := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "VMID\tName\tStatus\tTime\tSize\tBackup")
	for _, o := range r.Outcomes {
		id, name, status := o.VMID.String(), notify.OneLine(o.Name), "ok"
		if o.VMID == 0 {
			id, name = "-", o.subject()
		}
		if o.Error != "" {
			status = "err"
		} else if len(o.Omitted) > 0 {
			status = fmt.Sprintf("ok, %d omitted", len(o.Omitted))
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", id, cmp.Or(name, "-"), status, o.Duration.Round(time.Second),
			units.FormatBytes(o.Size), cmp.Or(o.Volume, "-"))
	}
	_ = w.Flush() // a strings.Builder never fails
}

func (r Report) writeOmissions(b *strings.Builder) {
	heading := "\nNot backed up:\n"
	for _, o := range r.Outcomes {
		for _, disk := range o.Omitted {
			fmt.Fprintf(b, "%s%s: %s\n", heading, o.subject(), notify.OneLine(disk))
			heading = ""
		}
	}
}
