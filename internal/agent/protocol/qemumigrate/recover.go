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

// Recover settles what an agent before this one left of a migration of the guest,
// and returns when nothing is left to do, or model.ErrNotFound when there was
// nothing. It may take long: a target waits for the rest of the memory, and
// nothing can be decided without a quorum. Call it for each guest with a note or
// an intent that names this node, before anything else acts on the guest. It returns model.ErrBusy
// while the guest is claimed, and claims it itself. When ctx ends it returns and
// has changed nothing more.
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
	n, err := d.recall(ctx, id, q)
	if err != nil {
		return "", err
	}
	s := &settling{
		deps: d.Deps, id: id, note: n, qemu: q, grace: d.Config.OwnershipLimit,
		commit: &committer{TargetDeps: d, id: id, note: n},
	}
	v, err := s.run(ctx)
	switch {
	case err != nil:
		return "", err
	case v == migrate.VerdictSplit && n.Role == migrate.RoleSource:
		return migrate.VerdictMoved, t.serve(ctx, id, n, s.qemu)
	case v == migrate.VerdictSplit:
		return migrate.VerdictHere, t.fetch(ctx, id, n, s.qemu)
	}
	if s.qemu != nil {
		d.forgetKeys(ctx, id, s.qemu)
	}
	return v, d.Notes.Remove(id)
}

// unblock frees the source's process of a guest that stands still for the last part of its memory while the target, or the network, is silent. It takes no new client then, so
// nobody can ask it for anything. It does what resolveSilent of core/migrate says: only once the store has given the guest to this node for good may its connections
// be broken, upon which it goes on by itself. false means that this was not so, or is not known.
func (d TargetDeps) unblock(ctx context.Context, id model.VMID) (freed bool, err error) {
	n, err := d.Notes.Load(id)
	if err != nil || n.Role != migrate.RoleSource || len(n.Peers) == 0 || d.BreakConnections == nil {
		return false, nil //nolint:nilerr // without a note nothing is known of a migration
	}
	o, err := d.ownership(ctx, id, n)
	if err == nil && o.intent {
		if err = d.release(ctx, id, n.IntentRevision); err == nil || errors.Is(err, store.ErrConflict) { // somebody else may have decided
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
	d.log(id, "QEMU is blocked waiting for the target, and this node still owns the guest; closing the migration connections")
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

func (d Deps) forgetKeys(ctx context.Context, id model.VMID, q QEMU) {
	if err := q.DropKeys(ctx); err != nil {
		d.log(id, err.Error())
	}
}

// serve goes on as the source of a guest that fetches its memory from here.
func (t *Target) serve(ctx context.Context, id model.VMID, n Note, q QEMU) error {
	s := newSource(ctx, SourceDeps{Deps: t.deps.Deps, Peer: t.deps.Peer(n.Other), Stopping: ctx}, Request{VMID: id, Target: n.Other, Task: n.Task})
	s.note, s.qemu = n, q
	s.state = s.state.Resume(0)
	s.subscribe(ctx)
	err := s.toEnd(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err != nil {
		s.log(id, err.Error())
	}
	return nil
}

// fetch goes on as the target of a guest that fetches its memory.
func (t *Target) fetch(ctx context.Context, id model.VMID, n Note, q QEMU) error {
	run := t.newRun(id, n)
	run.state = run.state.Resume(0)
	run.subscribe(ctx, q)
	t.mu.Lock()
	t.runs[id] = run
	t.mu.Unlock()
	tell := run.run(ctx)
	t.forget(run)
	tell()
	close(run.over)
	return context.Cause(ctx)
}

// recall returns the note, or what it would say if the agent had come to write
// it: the intent is written first.
func (d Deps) recall(ctx context.Context, id model.VMID, q QEMU) (Note, error) {
	n, err := d.Notes.Load(id)
	if err != nil && !errors.Is(err, model.ErrNotFound) {
		return Note{}, err
	}
	in, kv, ierr := getJSON[model.Intent](ctx, d, intentKey(id), store.Linearizable)
	if ierr != nil {
		return Note{}, ierr
	}
	concerned := kv.ModRevision != 0 && (in.Source == d.Node || in.Target == d.Node)
	switch {
	case err == nil && (!concerned || in.Task == n.Task):
		return n, nil
	case !concerned:
		return Note{}, model.Errorf(model.ErrNotFound, "guest %s was not being migrated", id)
	}
	n = Note{
		Role: migrate.RoleTarget, Task: in.Task, IntentRevision: kv.ModRevision, WasRunning: true,
		Other: in.Source, OtherEpoch: in.SourceEpoch,
	}
	if in.Source == d.Node {
		n.Role, n.Other, n.OtherEpoch = migrate.RoleSource, in.Target, in.TargetEpoch
		if q != nil {
			status, err := monitor{q.QMP()}.status(ctx)
			if err != nil {
				return Note{}, err
			}
			n.WasRunning = !paused(status)
		}
	}
	return n, nil
}
