package notify

import (
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
)

// DiskFaults describes faults of a node's guests. They have the same code, and one guest each.
func DiskFaults(node string, faults []doctor.Defect, now time.Time) Notification {
	var lines []string
	for _, f := range faults[:min(len(faults), listedGuests)] {
		lines = append(lines, fmt.Sprintf("guest %s: %s", f.Guests[0], f.Text))
	}
	if more := len(faults) - len(lines); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more", more))
	}
	p := problem(faults[0].Code)
	n := describeFinding(doctor.Finding{
		Code: p.Code, Summary: p.Summary, Remedy: p.Remedy, Nodes: []string{node}, Reason: strings.Join(lines, "\n"),
	})
	n.Time, n.Fields[FieldType] = now.Unix(), Doctor
	if len(faults) == 1 {
		n.Fields[FieldVMID] = faults[0].Guests[0].String()
	}
	return n
}
