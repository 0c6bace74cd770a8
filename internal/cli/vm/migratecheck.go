package vm

import (
	"context"
	"fmt"
	"io"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// checkMigration prints where a guest can be migrated, and fails if none of the checked nodes is eligible.
func checkMigration(
	ctx context.Context, c *client.Client, out *command.Printer, node string, id model.VMID, r api.MigrateRequest,
) error {
	check, err := c.CheckMigration(ctx, node, id, r)
	if err != nil {
		return err
	}
	if err := out.Print(check, func(w io.Writer) { output.Table(w, checkRows(check)...) }); err != nil {
		return err
	}
	switch {
	case len(check.Blockers) > 0:
		return fmt.Errorf("guest %d cannot be migrated: %s", id, check.Blockers[0].Message)
	case slices.ContainsFunc(check.Targets, func(t api.MigrationTarget) bool { return t.Eligible }):
		return nil
	case r.Target != "":
		return fmt.Errorf("guest %d cannot be migrated to node %s", id, r.Target)
	}
	return fmt.Errorf("no other node can take guest %d", id)
}

// checkRows has one row for each node, and one more for each further reason or warning.
func checkRows(check api.MigrationCheck) [][]string {
	rows := [][]string{{"NODE", "ELIGIBLE", "DETAILS"}}
	for _, t := range check.Targets {
		var details []string
		for _, i := range slices.Concat(check.Blockers, t.Reasons) {
			details = append(details, i.Message)
		}
		for _, i := range t.Warnings {
			details = append(details, "warning: "+i.Message)
		}
		if t.Replicated {
			details = append(details, "has replicas of the local disks")
		}
		if len(details) == 0 {
			details = []string{"-"}
		}
		eligible := "no"
		if t.Eligible {
			eligible = "yes"
		}
		rows = append(rows, []string{t.Node, eligible, details[0]})
		for _, more := range details[1:] {
			rows = append(rows, []string{t.Node, eligible, more})
		}
	}
	return rows
}
