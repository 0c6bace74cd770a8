package ha

import (
	"cmp"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cli/output"
)

func printMaintenancePlan(w io.Writer, p api.HAPlan) {
	if !p.Quorate {
		fmt.Fprintf(w, "Keep %s powered on: the other nodes have no quorum by themselves.\n", output.Enumerate(p.Lost))
	}
	if len(p.Moves)+len(p.Unmanaged) == 0 {
		fmt.Fprintf(w, "No guest would have to leave %s.\n", output.Enumerate(p.Lost))
		return
	}
	rows := [][]string{{"SID", "FROM", "TO", "MOVED BY", "REASON"}}
	add := func(all []api.HAPlacement, by string) {
		for _, m := range all {
			how := by
			switch {
			case m.To == "":
				how = ""
			case m.Restart:
				how += " (restart)"
			}
			rows = append(rows, []string{m.SID, m.From, cmp.Or(m.To, "NONE"), how, m.Reason})
		}
	}
	add(p.Moves, "HA")
	add(p.Unmanaged, "drain")
	output.Table(w, rows...)
}
