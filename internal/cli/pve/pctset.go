package pve

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// warnOfPending prints a note for each option of a `pct set` that has not been applied to the running container.
func warnOfPending(r *pveRun, _ json.RawMessage) error {
	g, err := r.guest()
	if err != nil || g.Status != "running" {
		return nil //nolint:nilerr // the change was made; this is only a hint
	}
	rows, _ := r.c.For(r.kind()).PendingConfig(r.ctx, g.Node, g.VMID)
	for _, row := range rows {
		if row.IsPending() &&
			(r.params.Has(row.Key) || slices.Contains(pveconf.SplitList(r.params.Get("delete")), row.Key)) {
			note := fmt.Sprintf("NOTE: %s is pending until `pct reboot %s`: %s", row.Key, g.VMID, row.Why)
			r.env.Warn(strings.TrimSuffix(note, ": "))
		}
	}
	return nil
}
