package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// VerifyBackup implements api.Restores.
func (s *Service) VerifyBackup(ctx context.Context, r api.VerifyRequest) (string, error) {
	src, manifest, err := s.open(ctx, r.Volume)
	if err != nil && !errors.Is(err, backup.ErrCorrupt) {
		return "", err
	}
	id := ""
	if manifest.VMID != 0 {
		id = manifest.VMID.String()
	}
	check := func(ctx context.Context, logf guest.Logf) (backup.Verification, error) {
		return s.read(ctx, r.Volume, src, logf)
	}
	if r.Boot && err == nil {
		j := &job{source: src, manifest: manifest, bootTest: true}
		k, err := s.planTest(ctx, j, r)
		if err != nil {
			return "", err
		}
		check = func(ctx context.Context, logf guest.Logf) (backup.Verification, error) {
			return s.boot(ctx, k, j, cmp.Or(r.Timeout, api.DefaultBootTimeout), logf)
		}
	}
	return s.Tasks.List.Start(ctx, "verify", id, func(ctx context.Context, t *task.Task) error {
		t.SetSubject(r.Volume)
		result, err := check(ctx, t.Logf)
		if result.State == "" { // nothing was learned about the backup
			return err
		}
		result.Time, result.UPID = time.Now().Unix(), t.UPID()
		ctx = context.WithoutCancel(ctx) // no timeout is needed: the engine aborts an annotation that makes no progress
		if err := s.Catalog.Annotate(ctx, r.Volume, backup.Annotation{Verification: &result}); err != nil {
			t.Logf("WARN: cannot record the result: %v", err)
		}
		return err
	})
}

// verdict converts the result of reading a backup to its verification state. The state is "" if the error does not show
// whether the data is intact.
func verdict(err error) backup.Verification {
	switch {
	case err == nil:
		return backup.Verification{State: backup.Passed}
	case errors.Is(err, backup.ErrCorrupt):
		return backup.Verification{State: backup.Failed}
	}
	return backup.Verification{}
}

// read checks all data of a backup.
func (s *Service) read(ctx context.Context, id string, src source, logf guest.Logf) (backup.Verification, error) {
	limit, err := s.Storages.Bandwidth(pveconf.TransferRestore, pveconf.BandwidthRequest{}, src.location.Storage)
	if err != nil {
		return backup.Verification{}, err
	}
	logf("verifying %s", id)
	storage.Phase(ctx, model.PhaseVerify)
	ctx = backup.WithLog(storage.WithBandwidth(ctx, limit), logf)
	if err := s.Engine.Restore(ctx, src.location, src.name, backup.RestoreRequest{}); err != nil {
		return verdict(err), fmt.Errorf("verify %s: %w", id, err)
	}
	logf("all data is intact")
	return verdict(nil), nil
}

// planTest plans the temporary guest of a boot test, which checks that a backup boots.
func (s *Service) planTest(ctx context.Context, j *job, r api.VerifyRequest) (kind, error) {
	if !s.Quorate() {
		return nil, state.WriteError("create a temporary guest", store.ErrNoQuorum)
	}
	k, _, err := guestIn(r.Volume, j.manifest)
	if err != nil {
		return nil, err
	}
	j.GuestRestoreRequest = api.GuestRestoreRequest{
		Kind: k, VMID: s.temporaryID(), Archive: r.Volume, Storage: r.Storage, Authorize: r.Authorize,
	}
	return s.plan(ctx, j)
}

// temporaryID is random among the highest IDs, so that no user and no other test is about to take it.
func (s *Service) temporaryID() model.VMID {
	for {
		id := model.MaxVMID - model.VMID(rand.IntN(1_000_000)) //nolint:gosec // not a secret
		if _, err := s.Files.Owner(id); err != nil {
			return id
		}
	}
}

// boot restores a backup into a temporary guest, starts it and removes it.
func (s *Service) boot(
	ctx context.Context, k kind, j *job, timeout time.Duration, logf guest.Logf,
) (backup.Verification, error) {
	unlock, err := s.Tasks.Locks.TryLock(j.VMID, "boot test")
	if err != nil {
		return backup.Verification{}, err
	}
	defer unlock()
	unreserve, err := s.Quotas.ReserveTemporary(ctx, j.manifest.VMID, j.quotaChange())
	if err != nil {
		return backup.Verification{}, err
	}
	defer unreserve()
	defer s.Tasks.AwaitCache(ctx)
	rec := newRecord(j)
	defer s.finish(ctx, rec, logf)
	err = s.write(ctx, k, j, rec, logf)
	result := verdict(err)
	if err != nil {
		return result, err
	}
	evidence, err := s.startAndWatch(ctx, k, j, rec, timeout, logf)
	switch {
	case err == nil:
		result.Boot = backup.Passed
		logf("%s", api.BootEvidence+evidence)
	case errors.As(err, new(notBootedError)):
		result.Boot, err = backup.Failed, fmt.Errorf("the data is intact, but the guest did not boot: %w", err)
	default:
		err = fmt.Errorf("the data is intact, but the boot test could not be completed: %w", err)
	}
	return result, err
}

func (s *Service) startAndWatch(
	ctx context.Context, guestKind kind, j *job, rec *record, timeout time.Duration, logf guest.Logf,
) (evidence string, err error) {
	storage.Phase(ctx, model.PhaseBootTest)
	if err := rec.markTemporary(j.conf); err != nil {
		return "", err
	}
	if err := s.commitOnce(ctx, j, rec, j.conf.Bytes()); err != nil {
		return "", state.WriteError("create temporary guest "+j.VMID.String(), err)
	}
	s.Tasks.AwaitCache(ctx)
	logf("starting temporary guest %s without a network; it has %s to boot", j.VMID, timeout)
	if err := s.Starter.Start(ctx, lifecycle.Request{ID: j.VMID, SkipLock: true, Log: logf}); err != nil {
		return "", err
	}
	p := s.Processes.Get(j.VMID)
	if p == nil {
		return "", notBootedError("it exited immediately")
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return guestKind.awaitBoot(ctx, p, logf)
}
