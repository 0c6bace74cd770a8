package backupjobs

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/vzdump"
)

const (
	// interval is the resolution of schedules.
	interval     = time.Second
	storeTimeout = 10 * time.Second
	// maxOutbox bounds the notifications that wait for quorum.
	maxOutbox = 100
)

// scheduler is the state of [Service.Run]. Only its goroutine uses the fields.
type scheduler struct {
	*Service
	// own has this node's progress of the parts that this agent has started or found unfinished, by job, until the
	// store has their results.
	own    map[string]*vzdump.Progress
	outbox []notify.Notification
	// offline has the time since when each node has been offline.
	offline map[string]time.Time
	// caughtUp means that the store cache has been current since the agent started or regained quorum.
	caughtUp bool
}

func newScheduler(s *Service) *scheduler {
	return &scheduler{Service: s, own: map[string]*vzdump.Progress{}, offline: map[string]time.Time{}}
}

// Run does this node's share of the jobs, and passes on the results of its backup runs, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	l := newScheduler(s)
	changed, stop := s.Cache.Subscribe(JobsKey, planPrefix)
	defer stop()
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-s.woken:
		case <-tick.C:
		}
		if err := l.step(ctx, time.Now()); err != nil {
			s.Log.Debug("backup jobs not updated; retrying", "err", err)
		}
	}
}

func (l *scheduler) step(ctx context.Context, now time.Time) error {
	if !l.Quorate() {
		clear(l.offline)
		l.caughtUp = false
		return nil
	}
	if !l.caughtUp {
		brief, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		if err := state.AwaitCached(brief, l.Store, l.Cache, JobsKey); err != nil {
			return err
		}
		l.caughtUp = true
	}
	l.collect(ctx, now)
	errs := []error{l.record(ctx)}
	if f, err := jobsIn(l.Cache.Snapshot()); err == nil && !(state.Roster{Cache: l.Cache}).IsWitness(l.Node) {
		for _, j := range f.Jobs() {
			errs = append(errs, l.plan(ctx, j, now), l.startPart(ctx, j))
		}
		errs = append(errs, l.record(ctx), l.sweep(ctx, f))
	}
	return errors.Join(append(errs, l.post(ctx))...)
}

// write stores value, or deletes the key if it is nil, unless the key has changed since snap. It writes nothing if the
// key has that value.
func (l *scheduler) write(
	ctx context.Context, snap storecache.Snapshot, key string, value []byte, more ...store.Cond,
) error {
	old, exists := snap.Get(key)
	if exists == (value != nil) && bytes.Equal(old.Value, value) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	revision, err := l.Store.Txn(ctx, store.Txn{
		If:   append(more, store.Cond{Key: key, Revision: old.ModRevision}),
		Then: []store.Op{{Key: key, Value: value, Delete: value == nil}},
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return l.Cache.Await(ctx, revision)
}

// reachable is [Service.online], but true until a node has been offline for vzdump.StartTimeout.
func (l *scheduler) reachable(node string, now time.Time) bool {
	if l.online(node) {
		delete(l.offline, node)
		return true
	}
	if _, known := l.offline[node]; !known {
		l.offline[node] = now
	}
	return now.Sub(l.offline[node]) < vzdump.StartTimeout
}

// plan advances a job's plan if this node is its planner, or can become it.
func (l *scheduler) plan(ctx context.Context, j vzdump.Job, now time.Time) error {
	snap := l.Cache.Snapshot()
	record, _ := storecache.Get[vzdump.Plan](snap, planKey(j.ID)) // a damaged record is replaced
	p := record.Value.Clone()
	// Nodes without leases see each other as offline, so such a node takes over only to start a run.
	mayTakeOver := !l.online(p.Planner) && (l.Online(l.Node) || p.Next != 0 && now.Unix() >= p.Next)
	if p.Planner != l.Node && p.Planner != "" && !mayTakeOver {
		return nil
	}
	p.Planner = l.Node
	v := l.view(snap, j.ID)
	if p.Status(v) == vzdump.StatusOK {
		p.LastSuccess = p.Start
	}
	due, missed := p.Tick(j, now)
	overdue := now.Sub(time.Unix(p.Start, 0)).Abs() >= vzdump.StartTimeout
	tolerant := vzdump.View{Progress: v.Progress, Online: func(node string) bool { return l.reachable(node, now) }}
	if due || missed {
		tolerant = v
	}
	lost := p.GiveUp(tolerant, overdue || due || missed)
	previous := p.Clone()
	switch {
	case missed:
		p.Miss(time.Unix(record.Value.Next, 0))
	case due:
		inv, err := l.BackupInventory()
		if err != nil {
			j.Err = err
		}
		p.Begin(j, inv, v, l.Node, rand.Text(), now)
	}
	jobs, _ := snap.Get(JobsKey)
	err := l.write(ctx, snap, planKey(j.ID), state.MustJSON(p), store.Cond{Key: JobsKey, Revision: jobs.ModRevision})
	if err == nil {
		l.announce(j.ID, previous, false, lost)
		l.announce(j.ID, p, due || missed, nil)
	}
	return err
}

// startPart starts this node's part of a job's latest run, if it is pending.
func (l *scheduler) startPart(ctx context.Context, j vzdump.Job) error {
	snap, key := l.Cache.Snapshot(), progressKey(j.ID, l.Node)
	plan, _ := storecache.Get[vzdump.Plan](snap, planKey(j.ID)) // a damaged record counts as none
	seen, _ := storecache.Get[vzdump.Progress](snap, key)
	part, pending := plan.Value.Pending(j, l.Node, seen.Value)
	if !pending || l.own[j.ID] != nil {
		return nil
	}
	own := &vzdump.Progress{Part: part.ID}
	current := store.Cond{Key: planKey(j.ID), Revision: plan.Revision}
	if err := l.write(ctx, snap, key, state.MustJSON(own), current); err != nil {
		return err
	}
	l.own[j.ID] = own
	var o vzdump.Options
	inv, err := l.BackupInventory()
	if err == nil {
		o, err = inv.Options(j)
	}
	if err == nil {
		o.Selection, o.Cluster = vzdump.Selection{VMIDs: part.Guests}, part.Cluster
		if plan.Value.User != "" {
			ctx = api.WithUser(ctx, plan.Value.User)
		}
		own.UPID, err = l.Start(ctx, o)
	}
	if err != nil {
		l.fail(j.ID, "the backup of "+part.Contents()+" did not start: "+err.Error())
	}
	return nil
}

// fail ends an own part whose task has not reported.
func (l *scheduler) fail(job, why string) {
	own := l.own[job]
	r := vzdump.Report{Node: l.Node, JobID: job, UPID: own.UPID, Error: why}
	own.Done, own.Error = true, r.Failure()
	l.report(report{Report: r})
}

// collect takes the reports of the runs that have ended, and ends the own parts that will get none.
func (l *scheduler) collect(ctx context.Context, now time.Time) {
	// a damaged record counts as none
	records, _ := storecache.List[vzdump.Progress](l.Cache.Snapshot(), progressPrefix)
	for key, r := range records {
		if job, node := splitProgressKey(key); node == l.Node && !r.Value.Done && l.own[job] == nil {
			l.own[job] = &r.Value
		}
	}
	ended := map[string]model.Task{} // before the reports are taken, because a task reports before it ends
	for job, own := range l.own {
		if t, err := l.Task(ctx, own.UPID); err != nil || t.End != 0 {
			ended[job] = t
		}
	}
	l.mu.Lock()
	reports := l.reports
	l.reports = nil
	l.mu.Unlock()
	for _, r := range reports {
		l.take(r, now)
	}
	for job, t := range ended {
		switch own := l.own[job]; {
		case own.Done:
		case t.End == 0:
			l.fail(job, "the backup was interrupted by a restart of the agent or a loss of quorum")
		case model.TaskFailed(t.ExitStatus):
			l.fail(job, t.ExitStatus)
		default:
			own.Done = true
			l.report(report{Node: l.Node, JobID: job, UPID: own.UPID})
		}
	}
}

// take ends the own part that r is about, if there is one, and queues r's notification.
func (l *scheduler) take(r report, now time.Time) {
	if own := l.own[r.JobID]; own != nil && !own.Done && r.UPID != "" && own.UPID == r.UPID {
		own.Done, own.Error = true, r.Failure()
	}
	failure := r.Failure()
	if failure != "" && r.JobID != "" {
		l.Log.Warn("backup job failed", "job", r.JobID, "node", r.Node, "err", failure)
	}
	if failure != "" || !r.failureOnly {
		n := r.Notification()
		n.Time, n.Data = now.Unix(), r.TemplateData()
		l.outbox = append(l.outbox[max(0, len(l.outbox)+1-maxOutbox):], n)
	}
}

func splitProgressKey(rest string) (job, node string) {
	escaped, node, _ := strings.Cut(rest, "/")
	job, _ = url.PathUnescape(escaped) // progressKey has escaped it
	return job, node
}

// record writes this node's progress to the store.
func (l *scheduler) record(ctx context.Context) error {
	for job, own := range l.own {
		if err := l.write(ctx, l.Cache.Snapshot(), progressKey(job, l.Node), state.MustJSON(own)); err != nil {
			return err
		}
		if own.Done {
			delete(l.own, job)
		}
	}
	return nil
}

func (l *scheduler) post(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for ; len(l.outbox) > 0; l.outbox = l.outbox[1:] {
		if err := l.Post(ctx, l.outbox[0]); err != nil {
			return err
		}
	}
	return nil
}

// sweep deletes the records of jobs and nodes that no longer exist.
func (l *scheduler) sweep(ctx context.Context, f vzdump.JobFile) error {
	snap, plans := l.Cache.Snapshot(), map[string]bool{}
	for _, j := range f.Jobs() {
		plans[planKey(j.ID)] = true
	}
	if current, _ := jobsIn(snap); !bytes.Equal(current.Bytes(), f.Bytes()) {
		return nil
	}
	for kv := range snap.All(model.BackupJobPrefix) {
		stale := strings.HasPrefix(kv.Key, planPrefix) && !plans[kv.Key]
		if rest, ok := strings.CutPrefix(kv.Key, progressPrefix); ok {
			job, node := splitProgressKey(rest)
			_, member := snap.Get(model.NodePrefix + node)
			_, planned := snap.Get(planKey(job))
			stale = !planned && (!member || node == l.Node && l.own[job] == nil)
		}
		if stale {
			if err := l.write(ctx, snap, kv.Key, nil); err != nil {
				return err
			}
		}
	}
	return nil
}
