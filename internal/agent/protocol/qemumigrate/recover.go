package qemumigrate

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
)

// Recover resolves a guest's migration that a restart of the agent (the per-node daemon) has interrupted, and returns
// model.ErrNotFound if there is none. It can take long, because a target waits for the remaining memory, and no
// decision is possible without quorum.
//
// Call it for each guest that has a state file or a migration record (model.Intent) that names this node, before
// anything else acts on the guest. It claims the guest, and returns model.ErrBusy if that fails. When ctx ends, it
// returns without further changes.
func (t *Target) Recover(ctx context.Context, id model.VMID) (migrate.Verdict, error) {
	free, err := t.deps.Claims.Claim(id)
	if err != nil {
		return "", err
	}
	defer free()
	v, err := t.recover(ctx, id)
	if err != nil {
		return "", fmt.Errorf("recover migration of guest %s: %w", id, err)
	}
	return v, nil
}

func (t *Target) recover(ctx context.Context, id model.VMID) (migrate.Verdict, error) {
	d := t.deps
	q, err := d.Find(ctx, id)
	if errors.Is(err, model.ErrUnavailable) {
		if freed, ferr := d.unblock(ctx, id); !freed {
			return "", errors.Join(err, ferr)
		}
		q, err = d.Find(ctx, id)
	}
	if err != nil && !errors.Is(err, model.ErrNotFound) {
		return "", err
	}
	if err != nil {
		q = nil
	}
	n, err := d.loadState(ctx, id, q)
	if err != nil {
		return "", err
	}
	s := &resolver{
		deps: d.Deps, id: id, local: n, qemu: q, grace: d.Config.OwnershipLimit,
		commit: &committer{TargetDeps: d, id: id, local: n},
	}
	v, err := s.run(ctx)
	switch {
	case err != nil:
		return "", err
	case v == migrate.VerdictPostcopy && n.Role == migrate.RoleSource:
		return migrate.VerdictMoved, t.resumePostcopySource(ctx, id, n, s.qemu)
	case v == migrate.VerdictPostcopy:
		return migrate.VerdictHere, t.resumePostcopyTarget(ctx, id, n, s.qemu)
	}
	if s.qemu != nil {
		d.dropKeyFiles(ctx, id, s.qemu)
	}
	return v, d.States.Remove(id)
}

// unblock frees a source's QEMU that is blocked in the switchover by an unresponsive target or network. Such a QEMU
// accepts no new QMP client. QEMU resumes the guest by itself when its connections break, so unblock breaks them only
// after the abort, and with proof that the memory is current; compare resolveUnresponsive in core/migrate. It returns
// false if those conditions do not hold or cannot be checked.
func (d TargetDeps) unblock(ctx context.Context, id model.VMID) (freed bool, err error) {
	n, err := d.States.Load(id)
	if err != nil || n.Role != migrate.RoleSource || len(n.Peers) == 0 || d.BreakConnections == nil {
		return false, nil //nolint:nilerr // without a state file, there is no known migration
	}
	o, err := d.ownership(ctx, id, n)
	if err == nil && o.intent {
		// a conflict means that another node has committed or aborted meanwhile
		if err = d.deleteIntent(ctx, id, n.IntentRevision); err == nil || errors.Is(err, store.ErrConflict) {
			o, err = d.ownership(ctx, id, n)
		}
	}
	if err != nil || o.intent || !o.owner || !o.proven {
		return false, err
	}
	peers, err := addresses(n.Peers)
	if err != nil {
		return false, err
	}
	d.log(id,
		"QEMU is blocked waiting for the target, and this node still owns the guest; closing the migration connections")
	return true, d.BreakConnections(id, peers)
}

func addresses(all []string) ([]netip.AddrPort, error) {
	var out []netip.AddrPort
	for _, text := range all {
		a, err := netip.ParseAddrPort(text)
		if err != nil {
			return nil, err
		}
		out = append(out, a)
	}
	return out, nil
}

func (d Deps) dropKeyFiles(ctx context.Context, id model.VMID, q QEMU) {
	if err := q.DropKeys(ctx); err != nil {
		d.log(id, err.Error())
	}
}

// resumePostcopySource continues as the source of a migration in post-copy.
func (t *Target) resumePostcopySource(ctx context.Context, id model.VMID, n LocalState, q QEMU) error {
	s := newSource(ctx, SourceDeps{Deps: t.deps.Deps, Peer: t.deps.Peer(n.Other), Stopping: ctx}, Request{
		VMID: id, Target: n.Other, Task: n.Task,
	})
	s.local, s.qemu = n, q
	s.state = s.state.Resume(0)
	s.subscribe(ctx)
	err := s.runToEnd(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		s.log(id, err.Error())
	}
	return nil
}

// resumePostcopyTarget continues as the target of a migration in post-copy.
func (t *Target) resumePostcopyTarget(ctx context.Context, id model.VMID, n LocalState, q QEMU) error {
	run := t.newRun(id, n)
	run.state = run.state.Resume(0)
	run.subscribe(ctx, q)
	t.mu.Lock()
	t.runs[id] = run
	t.mu.Unlock()
	notify := run.run(ctx)
	t.forget(run)
	notify()
	close(run.done)
	return context.Cause(ctx)
}

// loadState returns the migration's state file. The migration record is written first, so if the agent exited before it
// wrote the file, loadState derives the state from the record.
func (d Deps) loadState(ctx context.Context, id model.VMID, q QEMU) (LocalState, error) {
	n, err := d.States.Load(id)
	if err != nil && !errors.Is(err, model.ErrNotFound) {
		return LocalState{}, err
	}
	in, kv, ierr := getJSON[model.Intent](ctx, d, intentKey(id), store.Linearizable)
	if ierr != nil {
		return LocalState{}, ierr
	}
	involvesThisNode := kv.ModRevision != 0 && (in.Source == d.Node || in.Target == d.Node)
	switch {
	case err == nil && (!involvesThisNode || in.Task == n.Task):
		return n, nil
	case !involvesThisNode:
		return LocalState{}, model.Errorf(model.ErrNotFound, "guest %s was not being migrated", id)
	}
	n = LocalState{
		Role: migrate.RoleTarget, Task: in.Task, IntentRevision: kv.ModRevision, WasRunning: true,
		Other: in.Source, OtherEpoch: in.SourceEpoch,
	}
	if in.Source == d.Node {
		n.Role, n.Other, n.OtherEpoch = migrate.RoleSource, in.Target, in.TargetEpoch
		if q != nil {
			status, err := monitor{q.QMP()}.status(ctx)
			if err != nil {
				return LocalState{}, err
			}
			n.WasRunning = !isPausedStatus(status)
		}
	}
	return n, nil
}
