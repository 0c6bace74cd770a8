package apitest

import (
	"context"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

type preflightRole struct{ f *Fake }

func newPreflightRole(f *Fake) *preflightRole { return &preflightRole{f: f} }

// CheckMigration finds that guests 100 and 200 can migrate to n2 but not to n3,
// and that other guests have a local CD image.
func (r *preflightRole) CheckMigration(
	_ context.Context, id model.VMID, target, storage string,
) (api.MigrationCheck, error) {
	if err := r.f.call("Preflight.CheckMigration", "%d target=%s storage=%s", id, target, storage); err != nil {
		return api.MigrationCheck{}, err
	}
	check := api.MigrationCheck{
		Blockers:   []api.MigrationIssue{{Code: api.IssueDisks, Message: "CD image local:iso/a.iso is not shared"}},
		LocalDisks: []api.LocalDisk{{Key: "ide2", Volume: "local:iso/a.iso", Size: 1 << 20, CDROM: true}},
		Targets:    []api.MigrationTarget{{Node: "n2"}, {Node: "n3"}},
	}
	if id == 100 || id == 200 {
		check = api.MigrationCheck{Running: true, Dependents: []string{"vm:101"}, Targets: []api.MigrationTarget{
			{
				Node: "n2", Eligible: true,
				Warnings: []api.MigrationIssue{{Code: api.IssueHARule, Message: "HA rule home prefers node n1"}},
			},
			{
				Node: "n3", UnavailableStorages: []string{"nas"},
				Blocking: []api.HABlocking{{SID: "vm:102", Cause: "resource-affinity"}},
				Reasons: []api.MigrationIssue{
					{Code: api.IssueStorage, Message: "storage 'nas' is not available on node n3"},
					{Code: api.IssueHARule, Message: "HA rule apart keeps the guest apart from vm:102"},
				},
			},
		}}
	}
	check.Targets = slices.DeleteFunc(check.Targets, func(t api.MigrationTarget) bool {
		return target != "" && t.Node != target
	})
	if len(check.Targets) == 0 {
		return api.MigrationCheck{}, model.Invalidf("target", "no such cluster node '%s'", target)
	}
	return check, nil
}
