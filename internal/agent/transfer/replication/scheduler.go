package replication

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/transfer/syncrep"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	// Interval is how often the scheduler looks for jobs that are due.
	Interval = time.Second
	// maxConcurrentSyncs limits the syncs of a node. More would only compete for its disks and network.
	maxConcurrentSyncs = 3
)

// SchedulerDeps are the dependencies of [Scheduler].
type SchedulerDeps struct {
	Node      string
	BootID    string
	Log       *slog.Logger
	Store     store.Store
	Cache     *storecache.Cache
	Roster    state.Roster
	Files     state.Guests
	Storages  *storages.Service
	Quorate   func() bool
	Tasks     guest.Tasks
	Disks     *disks.Service
	Processes *guest.Table
	Peers     *peer.Client
	Replicas  *Replicas
	Arbiters  *arbiter.Guests
	// Synchronous runs the synchronous jobs.
	Synchronous *syncrep.Service
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Scheduler runs the jobs of replication.cfg whose guests this node owns.
type Scheduler struct {
	SchedulerDeps

	wg      sync.WaitGroup
	mu      sync.Mutex
	running map[model.VMID]string // the job that works on a guest; guarded by mu
	logs    map[string][]string   // the log of each job's last cycle; guarded by mu
	// progress has the progress of the running syncs that are not tasks; guarded by mu.
	progress map[model.VMID]syncProgress
}

// NewScheduler returns a new [Scheduler]. It starts nothing.
func NewScheduler(d SchedulerDeps) *Scheduler {
	return &Scheduler{
		SchedulerDeps: d, running: map[model.VMID]string{}, logs: map[string][]string{},
		progress: map[model.VMID]syncProgress{},
	}
}

// Jobs returns the jobs of replication.cfg from the store cache.
func (r *Scheduler) Jobs() ([]pveconf.Replication, error) {
	rec, err := storecache.Decode(r.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	return rec.Value, err
}

// State returns what is recorded about a job's last sync.
func (r *Scheduler) State(id string) model.ReplicationState {
	// an unreadable record is overwritten
	rec, _ := storecache.Get[model.ReplicationState](r.Cache.Snapshot(), model.ReplicationPrefix+id)
	return rec.Value
}

// Run starts the jobs that are due until ctx ends, and then waits for them.
func (r *Scheduler) Run(ctx context.Context) {
	for ctx.Err() == nil {
		if jobs, err := r.Jobs(); err == nil && r.Quorate() {
			for _, job := range jobs {
				r.startIfDue(ctx, job)
			}
		}
		wait.Sleep(ctx, Interval)
	}
	r.wg.Wait()
}

func (r *Scheduler) startIfDue(ctx context.Context, job pveconf.Replication) {
	if !r.runsHere(job) || job.Synchronous && job.Remove == "" {
		return
	}
	if !job.Synchronous && r.IsTrackedByQEMU(job.Guest) && !r.Arbiters.Of(job.Guest).Clean() {
		r.releaseStaleViews(ctx, job)
		return
	}
	if job.Target == r.Node && job.Remove == "" {
		r.startReversal(ctx, job)
		return
	}
	if job.Remove == "" && r.idleReason(job) != "" {
		return
	}
	now, state := time.Now(), r.State(job.ID)
	if job.Remove != "" && state.Failures == 0 {
		state.Try = 0 // a removal does not wait for the job's schedule
	}
	if next := snapsync.Next(job, state, r.Node, now); next.IsZero() || next.After(now) {
		return
	}
	free, err := r.claim(job)
	if err != nil {
		return
	}
	r.wg.Go(func() {
		defer free()
		_, _ = r.Sync(r.withProgressRecorder(ctx, job.Guest), job, false, r.logf(job.ID)) // Sync records the error
	})
}

// runsHere reports whether this node runs a job, which it does if it owns the guest. If the guest no longer exists, the
// target removes the job and its replicas.
func (r *Scheduler) runsHere(job pveconf.Replication) bool {
	f, err := r.Files.Owner(job.Guest)
	if errors.Is(err, model.ErrNotFound) {
		return job.Remove != "" && job.Target == r.Node
	}
	return err == nil && f.Node == r.Node
}

// idleReason returns the reason why a job does not run, or "" if it does.
func (r *Scheduler) idleReason(job pveconf.Replication) string {
	f, err := r.Files.Owner(job.Guest)
	switch {
	case job.Remove != "":
		return "it is being removed"
	case errors.As(err, new(model.OrphanedError)):
		return err.Error()
	case err != nil:
		return fmt.Sprintf("guest %s does not exist; remove the job", job.Guest)
	case job.Disable:
		return "it is disabled"
	case f.Node == job.Target:
		return fmt.Sprintf("guest %s is on the target node %s; the job resumes when the guest moves to another node, "+
			"or after a failover when its old node is back", job.Guest, job.Target)
	case r.HasNoDisks(job):
		return fmt.Sprintf("%v; remove the job with `sauh replication remove %s`", nothingToReplicate(job), job.ID)
	case !job.Synchronous && r.isStopped(f) && r.IsTrackedByQEMU(job.Guest):
		return errStopped(job.Guest).Error()
	}
	return ""
}

// isStopped reports whether a guest is known not to run. For another node's guest, that is what the node has published
// during its latest boot.
func (r *Scheduler) isStopped(g state.Guest) bool {
	if g.Node == r.Node {
		return r.Processes.Get(g.ID) == nil
	}
	snap := r.Cache.Snapshot()
	idle, _ := storecache.Get[ha.NodeIdle](snap, model.HAIdlePrefix+g.Node) // a damaged record lists no guests
	live, _ := storecache.Get[model.Live](snap, model.LivePrefix+g.Node)
	return idle.Value.BootID == live.Value.BootID &&
		(slices.Contains(idle.Value.Guests, g.ID) || slices.Contains(idle.Value.Managed, g.ID))
}

// HasNoDisks reports whether a job has nothing left to replicate, because all of its guest's disks are shared or
// excluded.
func (r *Scheduler) HasNoDisks(job pveconf.Replication) bool {
	_, _, err := r.Volumes(job)
	var nothing nothingToReplicateError
	return errors.As(err, &nothing)
}

// claim reserves a guest for one job until free is called. It fails if the guest is reserved, or if this node runs too
// many syncs.
func (r *Scheduler) claim(job pveconf.Replication) (free func(), err error) {
	return r.claimWithin(job, maxConcurrentSyncs)
}

// claimWithin is like claim, with limit as the maximum number of concurrent syncs.
func (r *Scheduler) claimWithin(job pveconf.Replication, limit int) (free func(), err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if by, ok := r.running[job.Guest]; ok {
		return nil, model.Errorf(model.ErrBusy, "guest %s is being replicated (%s); wait for the sync to finish",
			job.Guest, by)
	}
	if len(r.running) >= limit {
		return nil, model.Errorf(model.ErrBusy, "node %s is already replicating %d guests; retry later",
			r.Node, len(r.running))
	}
	r.running[job.Guest], r.logs[job.ID] = job.ID, nil
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.running, job.Guest)
		delete(r.progress, job.Guest)
	}, nil
}

// logf returns a function that appends to a job's log.
func (r *Scheduler) logf(id string) func(string, ...any) {
	return func(format string, args ...any) {
		line := fmt.Sprintf(format, args...)
		r.Log.Debug(line, "job", id)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.logs[id] = append(r.logs[id], time.Now().UTC().Format("2006-01-02 15:04:05 ")+line)
	}
}

// Sync runs or removes a job, records the result, and returns the time of the snapshot that the target has. The caller
// has claimed the guest. locked says that it also holds the guest's lock, for a migration; the target then gets all of
// the guest's snapshots.
func (r *Scheduler) Sync(
	ctx context.Context, job pveconf.Replication, locked bool, logf func(string, ...any),
) (at time.Time, err error) {
	stallCtx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	if now, err := r.Job(job.ID); err == nil && now.Synchronous != job.Synchronous {
		return at, model.Errorf(model.ErrBusy, "the mode of job %s has just changed; retry", job.ID)
	}
	if job.Synchronous { // a synchronous job gets here only for its removal
		return at, r.removeSynchronous(stallCtx, job)
	}
	if job.Remove != "" {
		err := r.remove(stallCtx, job, logf)
		if err != nil {
			r.record(ctx, job, stateAfterFailure(r.State(job.ID), r.Node, time.Now(), err))
		}
		return at, err
	}
	began, to := time.Now(), &replicaTarget{Peers: r.Peers, Node: job.Target, Await: locked}
	volumes, keys, err := r.Volumes(job)
	if err == nil {
		var busy bool
		if at, busy, err = r.syncOnce(stallCtx, job, locked, volumes, to, logf); busy {
			return at, err
		}
	}
	if err != nil {
		logf("sync failed: %v", err)
		r.Log.Warn("replication failed", "job", job.ID, "err", err)
		r.record(ctx, job, stateAfterFailure(r.State(job.ID), r.Node, began, err))
		return at, err
	}
	took := time.Since(began)
	logf("replicas on node %s are current as of %s: sent %d bytes in %.1f s", job.Target, at.UTC().Format("15:04:05"),
		to.Bytes, took.Seconds())
	r.record(ctx, job, model.ReplicationState{
		Source: r.Node, Target: job.Target, Try: began.Unix(), Sync: at.Unix(), Seconds: took.Seconds(),
		Bytes: to.Bytes, Volumes: volumes, Keys: keys,
		//nolint:gosec // after the boot
		BootID: r.BootID, Clock: uint64((sys.BootTime() - time.Since(at)).Microseconds()),
	})
	return at, nil
}

// syncOnce runs one cycle. busy means that the error is not a failure: the guest was in use or has stopped, and the
// sync is repeated as soon as that ends. The guest's arbiter, which coordinates the operations on its disks, cancels
// the cycle with arbiter.ErrWanted if another operation needs them.
func (r *Scheduler) syncOnce(
	ctx context.Context, job pveconf.Replication, locked bool, volumes []string, to *replicaTarget,
	logf func(string, ...any),
) (at time.Time, busy bool, err error) {
	cycleCtx, end := context.WithCancelCause(ctx)
	defer end(nil)
	done, err := r.Arbiters.Of(job.Guest).BeginSync(end)
	if err != nil {
		return at, true, err
	}
	defer done()
	source := &replicaSource{
		Scheduler: r, guest: job.Guest, locked: locked, cancel: end, release: func() {},
		states: map[string]*dirty.State{},
	}
	cycle := snapsync.Cycle{
		Job: job.ID, Guest: job.Guest, Volumes: volumes, Local: source, Remote: to, Rate: int64(job.Rate * 1e6),
		Now: time.Now, Logf: logf, Complete: locked,
		Digests: to.digests(job.Guest), Synced: time.Unix(r.State(job.ID).Sync, 0),
		Invalidate: func(ctx context.Context) error { return r.Invalidate(ctx, job) },
		Snapshots:  func() []string { return r.snapshots(job.Guest) },
	}
	at, err = cycle.Run(cycleCtx)
	source.release()
	why := context.Cause(cycleCtx)
	if err != nil && why != nil && !errors.Is(why, context.Canceled) {
		err = why
	}
	return at, err != nil && (source.busy || errors.Is(err, arbiter.ErrWanted)), err
}

// stateAfterFailure returns a job's state after a failed cycle on node. If the last cycle ran on another node, its
// replicas are dropped from the state, because their names may refer to other disks on this one.
func stateAfterFailure(s model.ReplicationState, node string, began time.Time, err error) model.ReplicationState {
	if s.Source != node {
		s = model.ReplicationState{Target: s.Target}
	}
	s.Source, s.Try, s.Failures, s.Error = node, began.Unix(), s.Failures+1, err.Error()
	return s
}

// Invalidate records that a job's replicas cannot be used for a failover, because they are about to be overwritten. The
// next cycle is due at once.
func (r *Scheduler) Invalidate(ctx context.Context, job pveconf.Replication) error {
	s := r.State(job.ID)
	next := model.ReplicationState{Source: s.Source, Target: s.Target, Volumes: s.Volumes}
	key := model.ReplicationPrefix + job.ID
	err := state.EditRecord(ctx, r.Store, "record the state of replication job "+job.ID, key,
		func([]byte) ([]byte, error) { return state.MustJSON(next), nil })
	if err != nil {
		return err
	}
	kv, err := r.Store.Get(ctx, key, store.Linearizable)
	if err != nil {
		return err
	}
	return r.Cache.Await(ctx, kv.ModRevision) // a failure is recorded on top of the cached state
}

// record writes a job's state, unless the guest has left this node; its new node writes the state then.
func (r *Scheduler) record(ctx context.Context, job pveconf.Replication, s model.ReplicationState) {
	if ctx.Err() != nil && errors.Is(ctx.Err(), context.Canceled) || !r.runsHere(job) {
		return // the agent (the per-node daemon) is stopping, which is not a failure
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storages.Timeout)
	defer cancel()
	err := state.RetryNoQuorum(ctx, storages.Timeout, func() error {
		return state.EditRecord(ctx, r.Store, "record the state of replication job "+job.ID,
			model.ReplicationPrefix+job.ID, func([]byte) ([]byte, error) { return state.MustJSON(s), nil })
	})
	if err != nil {
		r.Log.Warn("cannot record replication result", "job", job.ID, "err", err)
	}
}

// remove deletes a job's snapshots, its replicas unless they are to be kept, and then the job itself.
func (r *Scheduler) remove(ctx context.Context, job pveconf.Replication, logf func(string, ...any)) error {
	if job.Target == r.Node {
		free, err := r.Replicas.Seize(ctx, job.Guest)
		if err != nil {
			return err
		}
		defer free()
		if err := r.checkPromoted(ctx, job.Guest); err != nil {
			return err
		}
	}
	r.deleteSnapshots(ctx, job, logf)
	if job.Remove == pveconf.RemoveFull {
		if err := r.deleteReplicas(ctx, job); err != nil {
			return fmt.Errorf("remove the replicas on node %s: %w", job.Target, err)
		}
		if r.State(job.ID).Sync == 0 { // the job may have been synchronous until now
			if err := r.Synchronous.Discard(ctx, job); err != nil {
				logf("NOTE: cannot look for replicas of a former mode: %v", err)
			}
		}
	}
	return r.deleteJob(ctx, job.ID)
}

// deleteSnapshots deletes a job's snapshots of the guest's disks, if this node has the guest.
func (r *Scheduler) deleteSnapshots(ctx context.Context, job pveconf.Replication, logf func(string, ...any)) {
	f, err := r.Files.Owner(job.Guest)
	if err != nil || f.Node != r.Node {
		return
	}
	c := snapsync.Cycle{
		Job: job.ID, Guest: job.Guest, Local: &replicaSource{Scheduler: r, guest: job.Guest}, Logf: logf,
	}
	for _, d := range f.Config.OwnDisks() {
		if _, err := c.Local.Storage(d.Value); err == nil {
			c.Volumes = append(c.Volumes, d.Value)
		}
	}
	if err := c.DeleteSnapshots(ctx); err != nil {
		logf("WARN: cannot delete a replication snapshot on %s: %v", r.Node, err)
	}
}

// checkPromoted returns an error if a guest has failed over to the replicas on this node and has not promoted them to
// its disks yet, as the empty Snapshot of its failover record shows. They are its only disks.
func (r *Scheduler) checkPromoted(ctx context.Context, id model.VMID) error {
	if _, err := r.Files.Owner(id); errors.Is(err, model.ErrNotFound) {
		return nil
	}
	kvs, _, err := r.Store.List(ctx, model.FailoverPrefix+id.String()+"/", store.Linearizable)
	if err != nil {
		return state.WriteError("look up guest "+id.String(), err)
	}
	for _, kv := range kvs {
		f, err := storecache.Read[model.Failover](ctx, r.Store, kv.Key)
		if err != nil {
			return state.WriteError("look up guest "+id.String(), err)
		}
		if f.Value.To == r.Node && f.Value.Snapshot == "" {
			return model.Errorf(model.ErrBusy, "the replicas are the only disks of guest %s on node %s and are "+
				"promoted at its next start; start the guest first", id, r.Node)
		}
	}
	return nil
}

// deleteReplicas deletes all replicas of a job's guest on its target. It does nothing if the target has left the
// cluster.
func (r *Scheduler) deleteReplicas(ctx context.Context, job pveconf.Replication) error {
	if job.Target == r.Node {
		return r.Replicas.Keeper.Prune(ctx, job.Guest, snapsync.Retention{Job: job.ID})
	}
	if _, err := r.Roster.Node(job.Target); errors.Is(err, model.ErrNotFound) {
		return nil
	}
	return (&replicaTarget{Peers: r.Peers, Node: job.Target}).Prune(ctx, job.Guest, snapsync.Retention{Job: job.ID})
}

// Volumes returns the local volumes that a job replicates, and their keys in the guest's configuration.
func (r *Scheduler) Volumes(job pveconf.Replication) (volumes, keys []string, err error) {
	f, err := r.Files.Owner(job.Guest)
	if err == nil {
		err = f.Err
	}
	if err != nil {
		return nil, nil, err
	}
	set, err := r.Storages.Cached()
	if err != nil {
		return nil, nil, err
	}
	return replicatedVolumes(job, f.Config, set)
}

// replicatedVolumes is like Volumes, for a given configuration. It returns an error if a volume cannot be replicated.
func replicatedVolumes(
	job pveconf.Replication, conf *pveconf.Guest, set storages.Set,
) (volumes, keys []string, err error) {
	if conf.Template() {
		return nil, nil, model.Errorf(model.ErrInvalid,
			"guest %s is a template and does not need replication; copy it with `%s clone`",
			job.Guest, conf.Kind().Command())
	}
	excluded := excludedDisks(conf)
	for _, d := range conf.Drives() {
		if strings.HasPrefix(d.Volume, "/") && !d.CDROM && !excluded[d.Key] {
			if conf.Kind() == model.CT {
				return nil, nil, model.Errorf(model.ErrInvalid,
					"cannot replicate guest %s: %s is a bind mount; exclude it with replicate=0", job.Guest, d.Key)
			}
			return nil, nil, cannotReplicate(job, conf, d.Key, "it is the local file "+d.Volume)
		}
	}
	for _, d := range conf.OwnDisks() {
		name, _ := state.VolumeStorage(d.Value)
		if excluded[d.Key] || set.LocalReason([]pveconf.Disk{{Key: d.Key, Volume: d.Value}}) == "" {
			continue
		}
		drv, err := set.On(job.Target).Driver(name)
		if err != nil {
			return nil, nil, err
		}
		if job.Synchronous {
			if err := checkSynchronous(job, conf, d); err != nil {
				return nil, nil, err
			}
			volumes, keys = append(volumes, d.Value), append(keys, d.Key)
			continue
		}
		if _, ok := drv.(snapsync.Storage); !ok {
			return nil, nil, cannotReplicate(job, conf, d.Key,
				"storage "+name+" does not support incremental replication")
		}
		_, live := drv.(scratchStorage)
		if live && conf.Kind() == model.CT {
			return nil, nil, cannotReplicate(job, conf, d.Key, "containers cannot be replicated on directory storages")
		}
		if live && d.Key == "efidisk0" && conf.BIOS() != "ovmf" {
			return nil, nil, model.Errorf(model.ErrInvalid, "cannot replicate guest %s: efidisk0 is on a directory "+
				"storage, where its changes are tracked only with `bios: ovmf`; set that option, or delete efidisk0",
				job.Guest)
		}
		volumes, keys = append(volumes, d.Value), append(keys, d.Key)
	}
	if len(volumes) == 0 {
		return nil, nil, nothingToReplicate(job)
	}
	return volumes, keys, nil
}

// excludedDisks returns the keys of the disks that are excluded from replication.
func excludedDisks(conf *pveconf.Guest) map[string]bool {
	out := map[string]bool{}
	for _, d := range conf.Drives() {
		out[d.Key] = d.NoReplicate || d.Shared
	}
	return out
}

// nothingToReplicateError means that a job has nothing to replicate.
type nothingToReplicateError struct{ error }

func (e nothingToReplicateError) Unwrap() error { return e.error }

func nothingToReplicate(job pveconf.Replication) error {
	return nothingToReplicateError{
		model.Errorf(model.ErrInvalid, "guest %s has no local disks to replicate", job.Guest),
	}
}

func cannotReplicate(job pveconf.Replication, conf *pveconf.Guest, key, why string) error {
	return model.Errorf(model.ErrInvalid,
		"cannot replicate guest %s: %s: %s; move %s to a ZFS pool with `%s disk move`, or exclude it with replicate=0",
		job.Guest, key, why, key, conf.Kind().Command())
}

// BeforeDestroy refuses to destroy a replicated guest or, with purge, requests the removal of its jobs.
func (r *Scheduler) BeforeDestroy(ctx context.Context, id model.VMID, purge bool) error {
	jobs, err := r.Jobs()
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	for _, job := range jobs {
		switch {
		case job.Guest != id || job.Remove != "":
		case !purge:
			return model.Errorf(model.ErrBusy,
				"guest %s is replicated to node %s; run `sauh replication remove %s` first", id, job.Target, job.ID)
		default:
			if err := r.RemoveReplication(ctx, job.ID, false, false); err != nil {
				return err
			}
		}
	}
	return nil
}

// replicaSource implements snapsync.Local.
type replicaSource struct {
	*Scheduler
	guest   model.VMID
	locked  bool                    // the caller holds the guest's lock
	busy    bool                    // the guest was in use or stopped
	cancel  context.CancelCauseFunc // cancels the cycle
	release func()                  // removes the cycle's point-in-time views of the disks
	states  map[string]*dirty.State // the TPM states that were read, by volume
}

// Storage implements snapsync.Local.
func (s *replicaSource) Storage(volume string) (snapsync.Storage, error) {
	name, _ := state.VolumeStorage(volume)
	drv, err := s.Storages.Driver(name)
	if err != nil {
		return nil, err
	}
	can, ok := drv.(snapsync.Storage)
	if !ok {
		return nil, model.Errorf(model.ErrInvalid, "storage %s does not support incremental replication", name)
	}
	if scratchDriver, ok := drv.(scratchStorage); ok {
		return s.trackedStorage(volume, can, scratchDriver)
	}
	return can, nil
}

// Snapshot implements snapsync.Local.
func (s *replicaSource) Snapshot(ctx context.Context, id model.VMID, volumes []string, name string) error {
	// a single volume with storage snapshots needs no pause, so QEMU need not respond
	if len(volumes) > 1 || s.IsTrackedByQEMU(id) {
		if err := s.Disks.CheckResponsive(ctx, id); err != nil {
			return err
		}
	}
	if !s.locked && !s.Arbiters.Of(id).Shared() {
		unlock, err := s.Tasks.Locks.TryLock(id, guest.LockReplication)
		if err != nil {
			s.busy = true
			return err
		}
		defer unlock()
	}
	all, err := s.classify(volumes)
	if err != nil {
		return err
	}
	if len(all.disks)+len(all.states) > 0 {
		return s.snapshotLive(ctx, all, name)
	}
	return s.Disks.SnapshotForSync(ctx, id, volumes, name, nil)
}
