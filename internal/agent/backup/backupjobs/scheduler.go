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
	// localProgress holds, by job, the progress of this node's parts (its share of a job's run) that this agent has
	// started or found unfinished. An entry is removed when its result is in the store.
	localProgress map[string]*vzdump.Progress
	outbox        []notify.Notification
	// offlineSince is the time at which each offline node was first seen offline.
	offlineSince map[string]time.Time
	// caughtUp is set once the store cache (the local copy of etcd's keys) has caught up after the agent's start or
	// after quorum was regained.
	caughtUp bool
}

func newScheduler(s *Service) *scheduler {
	return &scheduler{Service: s, localProgress: map[string]*vzdump.Progress{}, offlineSince: map[string]time.Time{}}
}

// Run plans jobs, starts this node's part of each run, and sends the results as notifications, until ctx is done.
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
		case <-s.reportArrived:
		case <-tick.C:
		}
		if err := l.step(ctx, time.Now()); err != nil {
			s.Log.Debug("backup jobs not updated; retrying", "err", err)
		}
	}
}

func (l *scheduler) step(ctx context.Context, now time.Time) error {
	if !l.Quorate() {
		clear(l.offlineSince)
		l.caughtUp = false
		return nil
	}
	if !l.caughtUp {
		timeoutCtx, cancel := context.WithTimeout(ctx, storeTimeout)
		defer cancel()
		if err := state.AwaitCached(timeoutCtx, l.Store, l.Cache, JobsKey); err != nil {
			return err
		}
		l.caughtUp = true
	}
	l.collect(ctx, now)
	errs := []error{l.saveProgress(ctx)}
	if f, err := jobsIn(l.Cache.Snapshot()); err == nil && !(state.Roster{Cache: l.Cache}).IsWitness(l.Node) {
		for _, j := range f.Jobs() {
			errs = append(errs, l.plan(ctx, j, now), l.startPart(ctx, j))
		}
		errs = append(errs, l.saveProgress(ctx), l.deleteStaleRecords(ctx, f))
	}
	return errors.Join(append(errs, l.flushOutbox(ctx))...)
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

// recentlyOnline is like [Service.online], but stays true until a node has been offline for vzdump.StartTimeout.
func (l *scheduler) recentlyOnline(node string, now time.Time) bool {
	if l.online(node) {
		delete(l.offlineSince, node)
		return true
	}
	if _, known := l.offlineSince[node]; !known {
		l.offlineSince[node] = now
	}
	return now.Sub(l.offlineSince[node]) < vzdump.StartTimeout
}

// plan advances a job's plan if this node is the job's planner, the node that watches its schedule, or can take over
// that role.
func (l *scheduler) plan(ctx context.Context, j vzdump.Job, now time.Time) error {
	snap := l.Cache.Snapshot()
	record, _ := storecache.Get[vzdump.Plan](snap, planKey(j.ID)) // a damaged record is replaced
	p := record.Value.Clone()
	// Nodes without a lease all see each other as offline. To avoid endless takeovers, such a node takes over only when
	// a run is due.
	mayTakeOver := !l.online(p.Planner) && (l.Online(l.Node) || p.Next != 0 && now.Unix() >= p.Next)
	if p.Planner != l.Node && p.Planner != "" && !mayTakeOver {
		return nil
	}
	p.Planner = l.Node
	v := l.progressView(snap, j.ID)
	if p.Status(v) == vzdump.StatusOK {
		p.LastSuccess = p.Start
	}
	due, missed := p.Tick(j, now)
	overdue := now.Sub(time.Unix(p.Start, 0)).Abs() >= vzdump.StartTimeout
	// Abandon the parts of nodes that are offline or have not started in time. An offline node gets a grace period,
	// unless the next run is due.
	viewWithGrace := vzdump.View{Progress: v.Progress, Online: func(node string) bool {
		return l.recentlyOnline(node, now)
	}}
	if due || missed {
		viewWithGrace = v
	}
	abandonedNodes := p.GiveUp(viewWithGrace, overdue || due || missed)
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
		l.reportPlanFailures(j.ID, previous, false, abandonedNodes)
		l.reportPlanFailures(j.ID, p, due || missed, nil)
	}
	return err
}

// startPart starts this node's part of a job's latest run, if it is pending.
func (l *scheduler) startPart(ctx context.Context, j vzdump.Job) error {
	snap, key := l.Cache.Snapshot(), progressKey(j.ID, l.Node)
	plan, _ := storecache.Get[vzdump.Plan](snap, planKey(j.ID)) // a damaged record counts as none
	stored, _ := storecache.Get[vzdump.Progress](snap, key)
	part, pending := plan.Value.Pending(j, l.Node, stored.Value)
	if !pending || l.localProgress[j.ID] != nil {
		return nil
	}
	progress := &vzdump.Progress{Part: part.ID}
	current := store.Cond{Key: planKey(j.ID), Revision: plan.Revision}
	if err := l.write(ctx, snap, key, state.MustJSON(progress), current); err != nil {
		return err
	}
	l.localProgress[j.ID] = progress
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
		progress.UPID, err = l.Start(ctx, o)
	}
	if err != nil {
		l.fail(j.ID, "the backup of "+part.Contents()+" did not start: "+err.Error())
	}
	return nil
}

// fail marks this node's part of a job as failed, when no task has reported a result for it.
func (l *scheduler) fail(job, why string) {
	progress := l.localProgress[job]
	r := vzdump.Report{Node: l.Node, JobID: job, UPID: progress.UPID, Error: why}
	progress.Done, progress.Error = true, r.Failure()
	l.report(report{Report: r})
}

// collect processes the reports of finished runs, and completes the local parts whose tasks have ended without a
// report.
func (l *scheduler) collect(ctx context.Context, now time.Time) {
	// a damaged record counts as none
	records, _ := storecache.List[vzdump.Progress](l.Cache.Snapshot(), progressPrefix)
	for key, r := range records {
		if job, node := splitProgressKey(key); node == l.Node && !r.Value.Done && l.localProgress[job] == nil {
			l.localProgress[job] = &r.Value
		}
	}
	ended := map[string]model.Task{} // collected before the reports, because a task sends its report before it ends
	for job, progress := range l.localProgress {
		if t, err := l.Task(ctx, progress.UPID); err != nil || t.End != 0 {
			ended[job] = t
		}
	}
	l.mu.Lock()
	reports := l.reports
	l.reports = nil
	l.mu.Unlock()
	for _, r := range reports {
		l.handleReport(r, now)
	}
	for job, t := range ended {
		switch progress := l.localProgress[job]; {
		case progress.Done:
		case t.End == 0:
			l.fail(job, "the backup was interrupted by a restart of the agent or a loss of quorum")
		case model.TaskFailed(t.ExitStatus):
			l.fail(job, t.ExitStatus)
		default:
			progress.Done = true
			l.report(report{Node: l.Node, JobID: job, UPID: progress.UPID})
		}
	}
}

// handleReport completes the local part that r belongs to, if there is one, and queues r's notification.
func (l *scheduler) handleReport(r report, now time.Time) {
	if progress := l.localProgress[r.JobID]; progress != nil && !progress.Done && r.UPID != "" &&
		progress.UPID == r.UPID {
		progress.Done, progress.Error = true, r.Failure()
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

// saveProgress writes this node's progress to the store.
func (l *scheduler) saveProgress(ctx context.Context) error {
	for job, progress := range l.localProgress {
		if err := l.write(ctx, l.Cache.Snapshot(), progressKey(job, l.Node), state.MustJSON(progress)); err != nil {
			return err
		}
		if progress.Done {
			delete(l.localProgress, job)
		}
	}
	return nil
}

func (l *scheduler) flushOutbox(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	for ; len(l.outbox) > 0; l.outbox = l.outbox[1:] {
		if err := l.Post(ctx, l.outbox[0]); err != nil {
			return err
		}
	}
	return nil
}

// deleteStaleRecords deletes the records of jobs and nodes that no longer exist.
func (l *scheduler) deleteStaleRecords(ctx context.Context, f vzdump.JobFile) error {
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
			stale = !planned && (!member || node == l.Node && l.localProgress[job] == nil)
		}
		if stale {
			if err := l.write(ctx, snap, kv.Key, nil); err != nil {
				return err
			}
		}
	}
	return nil
}
