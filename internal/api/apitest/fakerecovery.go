package apitest

import (
	"context"
	"io"
	"slices"

	"sauh.dev/sauh/internal/api"
)

type recoveryRole struct{ f *Fake }

func (r recoveryRole) ConfigSnapshots(context.Context) ([]api.ConfigSnapshot, error) {
	const name = "20260102T030405Z"
	return []api.ConfigSnapshot{
		{Name: name, Path: "/var/lib/sauh/snapshots/" + name + ".gz", Cluster: "demo", Time: Start, Size: 4096},
	}, r.f.fail("Recovery.ConfigSnapshots")
}

func (r recoveryRole) Backup(_ context.Context, snapshot string) (api.ConfigBackup, error) {
	err := r.f.call("Recovery.Backup", "%s", snapshot)
	return api.ConfigBackup{Filename: "sauh-demo-20260102T030405Z.gz", Data: []byte("the backup\n")}, err
}

// PlanRecovery reports the error ordered for "Recovery.Refusal" as the plan's refusal.
func (r recoveryRole) PlanRecovery(_ context.Context, survivors []string) (api.RecoveryPlan, error) {
	p := api.RecoveryPlan{
		Cluster: "demo", Node: "n1", Survivors: append([]string{}, survivors...), Reachable: []string{}, Warnings: []string{},
		Lost: slices.DeleteFunc([]string{"n2", "n3"}, func(n string) bool { return slices.Contains(survivors, n) }),
		Guests: []api.RecoveryGuest{
			{VMID: 101, Name: "db", Node: "n3", Outcome: api.GuestRecoveredByHA},
			{VMID: 102, Name: "mail", Node: "n3", Outcome: api.GuestCanFailOver},
			{VMID: 103, Name: "cache", Node: "n2", Outcome: api.GuestWaitsForNode},
		},
	}
	if err := r.f.fail("Recovery.Refusal"); err != nil {
		p.Refusal = err.Error()
	}
	return p, nil
}

func (r recoveryRole) Recover(ctx context.Context, cluster string, survivors []string) (string, error) {
	if err := r.f.call("Recovery.Recover", "%s %v", cluster, survivors); err != nil {
		return "", err
	}
	return r.f.task(ctx, "clusterrecover", 0, false), nil
}

func (r recoveryRole) Restore(ctx context.Context, q api.RestoreRequest, backup io.Reader) (api.RecoveryPlan, error) {
	data, err := io.ReadAll(backup)
	if err == nil {
		err = r.f.call("Recovery.Restore", "%+v %q", q, data)
	}
	p, _ := r.PlanRecovery(ctx, q.Survivors) // it never fails
	p.BackupTime = Start
	return p, err
}
