package pve

import (
	"encoding/json"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/pveconf"
)

// warnOfPending names the options of a `pct set` that the running container does not have yet.
func warnOfPending(r *pveRun, _ json.RawMessage) error {
	g, err := r.guest()
	if err != nil || g.Status != "running" {
		return nil //nolint:nilerr // the change was made; this is only a hint
	}
	rows, _ := r.c.For(r.kind()).PendingConfig(r.ctx, g.Node, g.VMID)
	for _, row := range rows {
		if row.Waits() && (r.params.Has(row.Key) || slices.Contains(pveconf.SplitList(r.params.Get("delete")), row.Key)) {
			r.env.Warn(strings.TrimSuffix("NOTE: "+row.Key+" is pending until `pct reboot "+g.VMID.String()+"`: "+row.Why, ": "))
		}
	}
	return nil
}
