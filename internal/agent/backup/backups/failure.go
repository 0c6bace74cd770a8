package backups

import (
	"context"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/pveconf"
)

// maxFailureLen limits the error text in a maintenance record, in bytes.
const maxFailureLen = 1 << 10

func failureText(err error) string {
	text := notify.OneLine(err.Error())
	return strings.ToValidUTF8(text[:min(len(text), maxFailureLen)], "")
}

// notifyFailure sends a notification about failed maintenance. It uses the type of a failed backup, so that the
// matchers for those select it.
func (c *Catalog) notifyFailure(ctx context.Context, id string, failure error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Storages.Timeout())
	defer cancel()
	return c.Post(ctx, notify.Notification{
		Severity: notify.Error,
		Title:    fmt.Sprintf("Maintenance of backup storage %s failed (%s)", id, c.Node),
		Message:  failureText(failure) + "\n\nNo space is freed until it succeeds. It is repeated every hour.",
		Fields:   map[string]string{notify.FieldType: notify.Backup, notify.FieldHostname: c.Node},
	})
}

// Complaints returns, for `sauh doctor`, the repositories of this node whose last maintenance failed.
func (c *Catalog) Complaints() (all []doctor.Issue) {
	set, _ := c.Storages.Cached() // doctor reports an unreadable storage.cfg
	for _, st := range set.All {
		m, _ := storecache.Get[maintenance](c.Cache.Snapshot(), c.maintenanceKey(st))
		if st.Type == pveconf.TypeKopia && !st.Disable && m.Value.Failure != "" {
			text := fmt.Sprintf("maintenance of storage %s: %s", st.ID, m.Value.Failure)
			all = append(all, doctor.Issue{Code: doctor.BackupFails, Text: text})
		}
	}
	return all
}
