package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qmp"
)

// resolver runs migrate.Resolve until a migration is resolved.
type resolver struct {
	deps   Deps
	id     model.VMID
	local  LocalState
	qemu   QEMU // nil if there is no process
	giveUp bool
	commit *committer // nil on the source
	grace  time.Duration

	copied       bool // QEMU has reported that it sent all of the memory
	unresponsive bool // QEMU did not respond to the last query, and nothing has been done about it yet
	refusals     int
	last         migrate.Decision
}

// The bounds of the backoff between attempts. It starts short because the guest may be paused, and grows because a loss
// of quorum can last long.
const (
	minBackoff = 20 * time.Millisecond
	maxBackoff = 500 * time.Millisecond
)

// run gathers the facts and executes the step that Resolve returns, until nothing is left to do. It retries after
// errors, such as a loss of quorum or a refused command, until ctx ends.
func (s *resolver) run(ctx context.Context) (migrate.Verdict, error) {
	began := time.Now()
	pause := minBackoff
	s.yankMirrors(ctx)
	for {
		d, err := s.stepOnce(ctx, time.Since(began))
		if err == nil && d.Step == migrate.StepNothing {
			return d.Verdict, nil
		}
		if err == nil && !needsDelay(d.Step) {
			pause = minBackoff
			continue
		}
		if err != nil && ctx.Err() == nil {
			s.deps.log(s.id, fmt.Sprintf("cannot resolve the migration: %v; retrying", err))
		}
		if !wait.Sleep(ctx, pause) {
			return "", context.Cause(ctx)
		}
		pause = min(2*pause, maxBackoff)
	}
}

// yankMirrors is a source's first step, before it reads the store, because the guest's writes wait for the target while
// the mirrors are connected.
func (s *resolver) yankMirrors(ctx context.Context) {
	if !s.local.Disks || s.qemu == nil {
		return
	}
	if err := (monitor{s.qemu.QMP()}).yankMirrors(ctx); err != nil && !errors.Is(err, qmp.ErrClosed) {
		s.deps.log(s.id, fmt.Sprintf("cannot close the connections to the target's disks: %v", err))
	}
}

// needsDelay reports whether QEMU or another party needs time after a step.
func needsDelay(s migrate.Step) bool {
	return s == migrate.StepWait || s == migrate.StepCancel || s == migrate.StepYank
}

func (s *resolver) stepOnce(ctx context.Context, waited time.Duration) (migrate.Decision, error) {
	f, revision, err := s.facts(ctx)
	if err != nil {
		return migrate.Decision{}, err
	}
	f.Waited = waited
	if s.local.Disks && f.QEMU != "" {
		// Without the mirrors, QEMU never gets migrate-continue, so the target cannot complete. If QEMU has already got
		// it, the mirrors have ended.
		if err := (monitor{s.qemu.QMP()}).dropMirrors(ctx); err != nil {
			return migrate.Decision{}, err
		}
	}
	d := migrate.Resolve(f)
	if d.Step != s.last.Step && d.Step != migrate.StepNothing {
		s.deps.log(s.id, d.Reason)
	}
	s.last = d
	if d.Step == migrate.StepNothing && f.Owner && f.QEMU != "" {
		return d, s.activateImages(ctx, f)
	}
	return d, s.do(ctx, d.Step, revision)
}

// maxActivations limits the attempts to activate the images of a guest that stays paused. They outlast the image locks
// of an exiting process.
const maxActivations = 20

// activateImages activates the images of a guest that this node owns and that stays paused, since it gets no cont. A
// source has deactivated them only if it sent all of the memory.
func (s *resolver) activateImages(ctx context.Context, f migrate.Facts) error {
	if f.QEMU == "running" || f.WasRunning || f.Role == migrate.RoleSource && f.QEMU != "postmigrate" ||
		s.refusals >= maxActivations {
		return nil
	}
	if err := prepareDisksForActivation(ctx, s.qemu, s.local); err != nil {
		return err // does not count as a refusal, so it is retried for as long as the storage is down
	}
	err := monitor{s.qemu.QMP()}.activateImages(ctx)
	if err != nil {
		s.refusals++
	}
	return err
}

// prepareDisksForActivation makes a target that now owns the guest see all that the source wrote to its disks, before
// they are activated.
func prepareDisksForActivation(ctx context.Context, q QEMU, n LocalState) error {
	if len(n.Volumes) > 0 {
		if err := (monitor{q.QMP()}).unexportDisks(ctx); err != nil {
			return err
		}
	}
	return q.RefreshImages(ctx)
}

// facts returns the input for migrate.Resolve, and the revision of the migration record (model.Intent) if that exists.
func (s *resolver) facts(ctx context.Context) (migrate.Facts, int64, error) {
	f := migrate.Facts{
		Role: s.local.Role, NeedsConfirmation: s.local.Postcopy, GiveUp: s.giveUp, WasRunning: s.local.WasRunning,
		Grace: s.grace, ResumeFailures: s.refusals,
	}
	in, kv, err := getJSON[model.Intent](ctx, s.deps, intentKey(s.id), store.Linearizable)
	if err != nil {
		return f, 0, err
	}
	if kv.ModRevision != 0 && in.Task == s.local.Task {
		s.local.IntentRevision = kv.ModRevision
	}
	o, err := s.deps.ownership(ctx, s.id, s.local)
	if err != nil {
		return f, 0, err
	}
	f.Intent, f.Owner, f.MemoryCurrent = o.intent, o.owner, o.proven
	if f.Intent && f.Role == migrate.RoleTarget {
		if f.EpochCurrent, err = s.deps.unfencedSince(ctx, s.deps.Node, in.TargetEpoch); err != nil {
			return f, 0, err
		}
		source, err := s.deps.unfencedSince(ctx, in.Source, in.SourceEpoch)
		if err != nil {
			return f, 0, err
		}
		f.GiveUp = f.GiveUp || !source
	}
	return f, kv.ModRevision, s.addQEMUState(ctx, &f)
}

// addQEMUState adds QEMU's state to f. It reconnects if the monitor connection has ended.
func (s *resolver) addQEMUState(ctx context.Context, f *migrate.Facts) error {
	if s.qemu == nil {
		return nil
	}
	var err error
	if !s.unresponsive {
		err = s.queryQEMU(ctx, f)
	}
	if s.disconnected() {
		f.QEMU, f.Migration = "", ""
		q, gone := s.deps.reconnect(ctx, s.id, s.qemu)
		switch {
		case gone:
			return s.qemu.Destroy(ctx)
		case q == nil:
			f.Unresponsive = true
			return nil
		}
		s.qemu, s.unresponsive = q, false
		return qmp.ErrClosed // the next attempt uses the new connection
	}
	s.unresponsive = s.unresponsive || errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	if s.unresponsive {
		f.QEMU, f.Migration, f.Unresponsive = "", "", true
		return nil
	}
	return err
}

// queryQEMU reads QEMU's run state and migration status. A target gets a longer timeout, because treating it as
// unresponsive can cost the guest its memory. On a source, the guest may be paused for the whole wait.
func (s *resolver) queryQEMU(ctx context.Context, f *migrate.Facts) error {
	limit := qmpTimeout
	if s.local.Role == migrate.RoleSource {
		limit = pollTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	m := monitor{s.qemu.QMP()}
	status, err := m.status(ctx)
	if err != nil {
		return err
	}
	var i info
	err = m.do(ctx, "query-migrate", nil, &i)
	f.QEMU, f.Migration = status, i.Status
	s.copied = s.copied || i.Status == "completed"
	return err
}

// reconnect replaces a connection that has ended, which can also happen while the guest runs. It returns nil for a
// process that exists but does not respond.
func (d Deps) reconnect(ctx context.Context, id model.VMID, old QEMU) (q QEMU, gone bool) {
	q, err := d.Find(ctx, id)
	if errors.Is(err, model.ErrNotFound) {
		return nil, true
	}
	// back off, because the caller may retry at once; the caller also notices the end of ctx
	wait.Sleep(ctx, minBackoff)
	if err != nil {
		return nil, false
	}
	d.log(id, fmt.Sprintf("reconnected to QEMU after an error: %v", old.QMP().Err()))
	return q, false
}

// reconnected reports whether the resolver has replaced q's connection, with which it started.
func (s *resolver) reconnected(q QEMU) bool { return s.qemu != nil && s.qemu.QMP() != q.QMP() }

// disconnected reports whether the monitor connection has ended.
func (s *resolver) disconnected() bool {
	select {
	case <-s.qemu.QMP().Done():
		return true
	default:
		return false
	}
}

func (s *resolver) do(ctx context.Context, step migrate.Step, revision int64) error {
	switch step {
	case migrate.StepNothing:
	case migrate.StepWait:
		s.unresponsive = false
	case migrate.StepAbort:
		err := s.deps.deleteIntent(ctx, s.id, revision)
		if errors.Is(err, store.ErrConflict) {
			return nil // another node has committed or aborted, so read the state again
		}
		return err
	case migrate.StepCommit:
		s.commit.qemuExited = s.qemu.QMP().Done()
		return s.commit.attempt(ctx)
	case migrate.StepCancel:
		return monitor{s.qemu.QMP()}.do(ctx, "migrate_cancel", nil, nil)
	case migrate.StepYank:
		s.unresponsive = false
		return monitor{s.qemu.QMP()}.yankMigration(ctx)
	case migrate.StepResume:
		return s.resume(ctx)
	case migrate.StepDestroy:
		if err := s.qemu.Destroy(ctx); err != nil {
			return err
		}
		s.qemu, s.unresponsive = nil, false
	}
	return nil
}

func (s *resolver) resume(ctx context.Context) error {
	m := monitor{s.qemu.QMP()}
	if err := prepareDisksForActivation(ctx, s.qemu, s.local); err != nil {
		return err
	}
	if err := m.cont(ctx); err != nil {
		s.refusals++
		return err
	}
	if err := m.announce(ctx); err != nil {
		s.deps.log(s.id, fmt.Sprintf("cannot announce the guest's location to the network: %v", err))
	}
	return nil
}
