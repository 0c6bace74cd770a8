package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/qmp"
)

// settling is one run of migrate.Resolve to its end.
type settling struct {
	deps   Deps
	id     model.VMID
	note   Note
	qemu   QEMU // nil: none
	giveUp bool
	commit *committer // nil on the source
	grace  time.Duration

	copied  bool // QEMU said that all of the memory was sent
	silent  bool // QEMU did not answer when it was asked last, and nothing was done about it
	refused int
	last    migrate.Decision
}

// The pause between two looks grows from the first to the second: a guest may stand
// still meanwhile, so it begins short; a missing quorum can last.
const (
	settleFirst = 20 * time.Millisecond
	settleMost  = 500 * time.Millisecond
)

// run gathers the facts, does what Resolve says and begins again until nothing is
// left to do. It goes on through lost quorums and refusals, until ctx ends.
func (s *settling) run(ctx context.Context) (migrate.Verdict, error) {
	began := time.Now()
	pause := settleFirst
	s.breakCopies(ctx)
	for {
		d, err := s.once(ctx, time.Since(began))
		if err == nil && d.Step == migrate.StepNothing {
			return d.Verdict, nil
		}
		if err == nil && !rests(d.Step) {
			pause = settleFirst
			continue
		}
		if err != nil && ctx.Err() == nil {
			s.deps.log(s.id, fmt.Sprintf("cannot resolve the migration: %v; retrying", err))
		}
		if err := sleep(ctx, pause); err != nil {
			return "", err
		}
		pause = min(2*pause, settleMost)
	}
}

// breakCopies is the first thing that a source does, before it asks the store: the guest's writes wait for the target as long as its disks are copied there.
func (s *settling) breakCopies(ctx context.Context) {
	if !s.note.Disks || s.qemu == nil {
		return
	}
	if err := (monitor{s.qemu.QMP()}).breakCopies(ctx); err != nil && !errors.Is(err, qmp.ErrClosed) {
		s.deps.log(s.id, fmt.Sprintf("cannot close the connections to the target's disks: %v", err))
	}
}

// rests reports whether QEMU or somebody else needs a moment after a step.
func rests(s migrate.Step) bool {
	return s == migrate.StepWait || s == migrate.StepCancel || s == migrate.StepBreak
}

func sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *settling) once(ctx context.Context, waited time.Duration) (migrate.Decision, error) {
	f, revision, err := s.facts(ctx)
	if err != nil {
		return migrate.Decision{}, err
	}
	f.Waited = waited
	if s.note.Disks && f.QEMU != "" {
		// Without these copies QEMU is not told to send the rest, so the target cannot become complete by itself; where it was told, they are over.
		if err := (monitor{s.qemu.QMP()}).dropCopies(ctx); err != nil {
			return migrate.Decision{}, err
		}
	}
	d := migrate.Resolve(f)
	if d.Step != s.last.Step && d.Step != migrate.StepNothing {
		s.deps.log(s.id, d.Reason)
	}
	s.last = d
	if d.Step == migrate.StepNothing && f.Owner && f.QEMU != "" {
		return d, s.takeImages(ctx, f)
	}
	return d, s.do(ctx, d.Step, revision)
}

// mostClosed is how often a guest that stays paused is tried to be given its images, which is longer than those of a dying process are locked.
const mostClosed = 20

// takeImages sees to a guest that is here and is not told to go on, which would have opened its images. A source has closed them only if it sent everything.
func (s *settling) takeImages(ctx context.Context, f migrate.Facts) error {
	if f.QEMU == "running" || f.WasRunning || f.Role == migrate.RoleSource && f.QEMU != "postmigrate" || s.refused >= mostClosed {
		return nil
	}
	if err := claimDisks(ctx, s.qemu, s.note); err != nil {
		return err // it is retried for as long as the storage is down
	}
	err := monitor{s.qemu.QMP()}.takeImages(ctx)
	if err != nil {
		s.refused++
	}
	return err
}

// claimDisks prepares the disks of a guest that this node owns for their activation.
func claimDisks(ctx context.Context, q QEMU, n Note) error {
	if len(n.Volumes) > 0 {
		if err := (monitor{q.QMP()}).keepDisks(ctx); err != nil {
			return err
		}
	}
	return q.RefreshImages(ctx)
}

// facts of this moment, and the intent's revision if there is one.
func (s *settling) facts(ctx context.Context) (migrate.Facts, int64, error) {
	f := migrate.Facts{
		Role: s.note.Role, Word: s.note.Postcopy, GiveUp: s.giveUp, WasRunning: s.note.WasRunning, Grace: s.grace, Refused: s.refused,
	}
	in, kv, err := getJSON[model.Intent](ctx, s.deps, intentKey(s.id), store.Linearizable)
	if err != nil {
		return f, 0, err
	}
	if kv.ModRevision != 0 && in.Task == s.note.Task {
		s.note.IntentRevision = kv.ModRevision
	}
	o, err := s.deps.ownership(ctx, s.id, s.note)
	if err != nil {
		return f, 0, err
	}
	f.Intent, f.Owner, f.Proven = o.intent, o.owner, o.proven
	if f.Intent && f.Role == migrate.RoleTarget {
		if f.Live, err = s.deps.same(ctx, s.deps.Node, in.TargetEpoch); err != nil {
			return f, 0, err
		}
		source, err := s.deps.same(ctx, in.Source, in.SourceEpoch)
		if err != nil {
			return f, 0, err
		}
		f.GiveUp = f.GiveUp || !source
	}
	return f, kv.ModRevision, s.ask(ctx, &f)
}

// ask adds what QEMU says.
func (s *settling) ask(ctx context.Context, f *migrate.Facts) error {
	if s.qemu == nil {
		return nil
	}
	var err error
	if !s.silent {
		err = s.question(ctx, f)
	}
	if s.over() {
		f.QEMU, f.Migration = "", ""
		q, gone := s.deps.reconnect(ctx, s.id, s.qemu)
		switch {
		case gone:
			return s.qemu.Destroy(ctx)
		case q == nil:
			f.Silent = true
			return nil
		}
		s.qemu, s.silent = q, false
		return qmp.ErrClosed // the next round asks again
	}
	s.silent = s.silent || errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil
	if s.silent {
		f.QEMU, f.Migration, f.Silent = "", "", true
		return nil
	}
	return err
}

// question gives a target more time: what is not known of it may cost the guest its memory, while the guest stands still as long as a source is waited for.
func (s *settling) question(ctx context.Context, f *migrate.Facts) error {
	limit := qmpTimeout
	if s.note.Role == migrate.RoleSource {
		limit = lookTimeout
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
	_ = sleep(ctx, settleFirst) // the caller may come back at once; it notices the end of ctx
	if err != nil {
		return nil, false
	}
	d.log(id, fmt.Sprintf("reconnected to QEMU after an error: %v", old.QMP().Err()))
	return q, false
}

// reconnected reports whether the process now has another connection than q's, with which the run began.
func (s *settling) reconnected(q QEMU) bool { return s.qemu != nil && s.qemu.QMP() != q.QMP() }

// over reports that the connection to the process has ended.
func (s *settling) over() bool {
	select {
	case <-s.qemu.QMP().Done():
		return true
	default:
		return false
	}
}

func (s *settling) do(ctx context.Context, step migrate.Step, revision int64) error {
	switch step {
	case migrate.StepNothing:
	case migrate.StepWait:
		s.silent = false
	case migrate.StepRelease:
		err := s.deps.release(ctx, s.id, revision)
		if errors.Is(err, store.ErrConflict) {
			return nil // somebody else decided: look again
		}
		return err
	case migrate.StepCommit:
		s.commit.gone = s.qemu.QMP().Done()
		return s.commit.once(ctx)
	case migrate.StepCancel:
		return monitor{s.qemu.QMP()}.do(ctx, "migrate_cancel", nil, nil)
	case migrate.StepBreak:
		s.silent = false
		return monitor{s.qemu.QMP()}.breakOff(ctx)
	case migrate.StepResume:
		return s.resume(ctx)
	case migrate.StepDestroy:
		if err := s.qemu.Destroy(ctx); err != nil {
			return err
		}
		s.qemu, s.silent = nil, false
	}
	return nil
}

func (s *settling) resume(ctx context.Context) error {
	m := monitor{s.qemu.QMP()}
	if err := claimDisks(ctx, s.qemu, s.note); err != nil {
		return err
	}
	if err := m.cont(ctx); err != nil {
		s.refused++
		return err
	}
	if err := m.announce(ctx); err != nil {
		s.deps.log(s.id, fmt.Sprintf("cannot announce the guest's location to the network: %v", err))
	}
	return nil
}
