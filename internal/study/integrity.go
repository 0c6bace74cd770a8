package study

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// migrateWithParallelWrites runs one migration while both write verification workloads write to the guest: the ledger
// (sequential numbered records) and the integrity workload (parallel random writes). It then verifies the guest's
// disks.
func (r *runner) migrateWithParallelWrites(
	ctx context.Context, g *testbed.Guest, load *workload, t *result.Trial,
) error {
	if err := r.testbed.RunIntegrityWorkload(ctx, g); err != nil {
		return err
	}
	m, err := r.migrateOnce(ctx, g, load, t)
	if !g.Storage().Shared && !r.experiment.Container {
		r.recorder.Edit(func(run *journal.Run) { run.LocalMigrations = append(run.LocalMigrations, m) })
	}
	if err != nil {
		return err
	}
	// The disk is read back even if the guest no longer writes.
	return errors.Join(r.testbed.RunIntegrityWorkload(ctx, g), r.checkData(ctx, g, t))
}

// checkData verifies the guest's ledger and, if the experiment has it, the integrity workload. Both checks run even if
// one fails.
func (r *runner) checkData(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	if r.experiment.Load != result.ParallelWrites {
		return r.checkLedger(ctx, g, t)
	}
	return errors.Join(r.checkLedger(ctx, g, t), r.checkIntegrity(ctx, g, t))
}

// checkIntegrity records nothing unless the disk was compared. A failover from a scheduled replica may lose the last
// writes, but must not corrupt the disk.
func (r *runner) checkIntegrity(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	c, err := r.testbed.CheckIntegrity(ctx, g, fmt.Sprintf("%s %d", r.experiment.Name, r.trialNumber()))
	if err != nil {
		return err
	}
	t.Set(result.IntegrityDiskGiB, mib(c.DiskBytes)/1024)
	t.Set(result.IntegrityAcknowledged, float64(c.Acknowledged))
	t.Set(result.IntegrityLost, float64(c.Lost))
	t.Set(result.IntegrityCorrupt, float64(c.Corrupt))
	switch first, _, _ := strings.Cut(c.Detail, "\n"); {
	case c.Corrupt > 0:
		return fmt.Errorf("the disk of %s has %d corrupt blocks, for example at %s", g.Name(), c.Corrupt, first)
	case c.Lost > 0 && !(r.experiment.InjectsFaults() && g.Storage().Scheduled()):
		return fmt.Errorf("%s lost %d of %d acknowledged scattered writes", g.Name(), c.Lost, c.Acknowledged)
	}
	return nil
}
