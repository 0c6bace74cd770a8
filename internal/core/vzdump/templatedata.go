package vzdump

import (
	"strings"

	"sauh.dev/sauh/internal/core/notify"
)

// TemplateData returns the values for a template that replaces the text of the run's notification.
func (r Report) TemplateData() map[string]any {
	var rows []any
	var total Outcome
	for _, o := range r.Outcomes {
		status := "ok"
		if o.Error != "" {
			status = "err"
		}
		total.Size, total.Duration = total.Size+o.Size, total.Duration+o.Duration
		rows = append(rows, map[string]any{
			"vmid": int(o.VMID), "name": o.Name, "status": status, "time": int(o.Duration.Seconds()), "size": o.Size,
			"filename": o.Volume,
		})
	}
	status, logs := "backup successful", ""
	if r.Failure() != "" {
		status = "backup failed"
	}
	if r.UPID != "" {
		logs = "See the log of task " + r.UPID
	}
	return map[string]any{
		"error": strings.Join(r.failures(), "\n"), "status-text": status, "logs": logs,
		"total-size": total.Size, "total-time": int(total.Duration.Seconds()),
		"guest-table": notify.Table([]notify.Column{
			{Label: "VMID", ID: "vmid"},
			{Label: "Name", ID: "name"},
			{Label: "Status", ID: "status"},
			{Label: "Time", ID: "time", Format: notify.FormatDuration},
			{Label: "Size", ID: "size", Format: notify.FormatBytes},
			{Label: "Filename", ID: "filename"},
		}, rows),
	}
}
