package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/agent/transfer/syncrep"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node          string
	Receiver      snapsync.Receiver
	Log           *slog.Logger
	Store         store.Store
	Cache         *storecache.Cache
	Files         state.Guests
	Storages      *storages.Service
	Resources     *guest.Resources
	Quorate       func() bool
	Liveness      guest.Observer
	Fencing       *fencing.Fencer
	TakeoverDelay time.Duration // how long after a node's last lease renewal its guests may be recovered
	Tasks         guest.Tasks
	Processes     *guest.Table
	Starter       *lifecycle.Starter
	Lease         guest.Lease
	Replicas      *replication.Replicas
	// Synchronous manages the replicas of synchronous replication jobs.
	Synchronous *syncrep.Service
	// RequestRelease calls [Service.Release] on another node.
	RequestRelease func(ctx context.Context, node string, r ReleaseRequest) (revision int64, err error)
	// VanishAfter is how long a disk must be missing to count as deleted. A pool that is being imported appears before
	// its volumes.
	VanishAfter time.Duration
}

// Service fails guests over to this node on a user's request, and promotes the replicas of guests that HA recovers
// here. The protocol is described in agent/protocol/snapsync/DESIGN.md.
type Service struct {
	Deps

	missingSince map[string]time.Time // by guest: since when a disk has been missing; owned by Run

	queryMu      sync.Mutex             // held during a query, because a fence device serves one at a time
	powerResults map[string]powerResult // the latest result for each node; guarded by queryMu
	reuseFor     time.Duration          // maxPowerResultAge, except in tests
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{
		Deps: d, missingSince: map[string]time.Time{}, powerResults: map[string]powerResult{},
		reuseFor: maxPowerResultAge,
	}
}

// Failover implements api.Failovers.
func (f *Service) Failover(ctx context.Context, id model.VMID, r api.FailoverRequest) (string, error) {
	g, err := f.Files.Owner(id)
	if err == nil {
		err = g.Err
	}
	switch {
	case err != nil:
		return "", err
	case state.Roster{Cache: f.Cache}.IsWitness(f.Node):
		return "", state.WitnessError(f.Node)
	case g.Node == f.Node:
		return "", model.Errorf(model.ErrBusy, "guest %s is already on node %s; start it with `%s start %[1]s`",
			id, f.Node, g.Kind().Command())
	case !f.Quorate():
		return "", state.WriteError("fail over guest "+id.String(), store.ErrNoQuorum)
	}
	take := f.takeOver
	if f.Liveness.Online(g.Node) {
		if err := f.checkMisplaced(ctx, g, r.AcceptLoss); err != nil {
			return "", err
		}
		take = f.takeMisplaced
	}
	return f.Tasks.Start(ctx, "failover", id, "failover", func(ctx context.Context, t *task.Task) error {
		if err := take(ctx, t, g, r); err != nil {
			return err
		}
		state := f.Resources.States()[id]
		if state == pveconf.HAStarted {
			t.Logf("guest %s is an HA resource; HA will start it on this node", id)
			return nil // HA needs the lock that this task holds
		}
		if r.Start && (state == "" || state == pveconf.HAIgnored) {
			return f.Starter.Start(ctx, lifecycle.Request{ID: id, Recovered: true, Log: t.Logf})
		}
		return f.PromoteReplicas(ctx, id, t.Logf)
	})
}

// takeOver reassigns a failed node's guest to this node.
func (f *Service) takeOver(ctx context.Context, t *task.Task, g state.Guest, r api.FailoverRequest) error {
	replica, unreplicated, err := f.planReplicas(ctx, g, r.AcceptLoss, t.Logf)
	if err != nil {
		return err
	}
	recovery, err := f.fenceOwner(ctx, g, r.NodeIsOff, t.Logf)
	if err != nil {
		return err
	}
	recovery.Replica = replica
	revision, err := MoveConfig(ctx, f.Store, recovery, unreplicated, t.Logf)
	if errors.Is(err, store.ErrConflict) {
		return model.Errorf(model.ErrConflict,
			"cannot fail over guest %s: node %s has returned, or the guest was modified concurrently; check `%s list`",
			g.ID, g.Node, g.Kind().Command())
	}
	if err != nil {
		return state.WriteError("fail over guest "+g.ID.String(), err)
	}
	t.Logf("guest %s is now on node %s", g.ID, f.Node)
	return f.Cache.Await(ctx, revision)
}

// planReplicas finds this node's replica of the guest's local disks, or nil if it needs none, and checks the data loss.
// The guest continues without the disks whose keys are in unreplicated.
func (f *Service) planReplicas(
	ctx context.Context, g state.Guest, acceptLoss bool, logf func(string, ...any),
) (replica *ha.Replica, unreplicated []string, err error) {
	set, err := f.Storages.Read(ctx)
	if err != nil {
		return nil, nil, err
	}
	unreplicated = f.unreplicated(g, LocalDisks(g.Config, set.All))
	if len(unreplicated) > 0 && !acceptLoss {
		return nil, nil, model.Errorf(model.ErrInvalid, "only node %s has %s of guest %s; "+
			"bring the node back online, or use --accept-loss to continue without that data",
			g.Node, strings.Join(unreplicated, ", "), g.ID)
	}
	conf := g.Config.Clone()
	if _, err := leaveBehind(conf, set.All, unreplicated); err != nil {
		return nil, nil, err
	}
	for _, name := range set.NamesOf(state.EssentialDisks(conf.Disks(), set.All)) {
		if _, err := set.Driver(name); err != nil {
			return nil, nil, err
		}
	}
	localDisks := LocalDisks(conf, set.All)
	if len(localDisks) == 0 {
		return nil, unreplicated, nil
	}
	replica, err = f.usableReplica(ctx, g, localDisks, acceptLoss, logf)
	return replica, unreplicated, err
}

// usableReplica returns this node's replica of the given local disks, if its data loss (Lost) is within the job's limit
// (Bound) or the user accepts it.
func (f *Service) usableReplica(
	ctx context.Context, g state.Guest, localDisks []pveconf.Disk, acceptLoss bool, logf func(string, ...any),
) (*ha.Replica, error) {
	all, why := ReplicasOf(f.Cache.Snapshot(), g.ID, g.Node, localDisks, time.Now())
	i := slices.IndexFunc(all, func(c VerifiedReplicas) bool { return c.Job.Target == f.Node })
	if i < 0 {
		return nil, model.Errorf(model.ErrNotFound, "node %s has no usable replicas of the disks of guest %s: %s; "+
			"if node %s is lost for good, run `sauh cluster remove %[4]s --force`",
			f.Node, g.ID, cmp.Or(why, "specify the target node of its replication job, see `sauh replication list`"),
			g.Node)
	}
	c := all[i]
	// The task holds the guest's lock, so a storage that hangs must end it with an error.
	ctx, cancel := context.WithTimeout(ctx, time.Duration(len(c.volumes))*f.Storages.Timeout())
	defer cancel()
	if err := f.CheckReplicas(ctx, c.Replicas().Failover); err != nil {
		return nil, err
	}
	if c.Job.Synchronous {
		return c.Replicas(), f.checkSynchronous(g, c, acceptLoss, logf)
	}
	logf("the replicas are from %s; later writes are lost (up to %v, or more if the guest kept running while node %s "+
		"was unresponsive)",
		time.Unix(c.State.Sync, 0).UTC().Format(time.DateTime), c.Lost.Round(time.Millisecond), g.Node)
	if c.Lost > c.Bound && !acceptLoss {
		return nil, model.Errorf(model.ErrInvalid, "up to %v of writes by guest %s would be lost, "+
			"but replication job %s allows only %v; bring node %s back online, or use --accept-loss",
			c.Lost.Round(time.Second), g.ID, c.Job.ID, c.Bound.Round(time.Second), g.Node)
	}
	return c.Replicas(), nil
}

// checkSynchronous refuses a stale replica unless the loss is accepted. A replica whose resync was interrupted
// (Partial) may be inconsistent, unless it has a fallback, a consistent state saved before the resync.
func (f *Service) checkSynchronous(
	g state.Guest, c VerifiedReplicas, acceptLoss bool, logf func(string, ...any),
) error {
	if c.Lost == 0 {
		logf("the replica is in sync, so no acknowledged write is lost")
		return nil
	}
	loss := fmt.Sprintf("the replica of guest %s has been stale since %s UTC and lacks later writes", g.ID,
		time.Unix(c.State.Sync, 0).UTC().Format(time.DateTime))
	if c.State.Synchronous.Partial && !f.Synchronous.HasFallback(g.ID) {
		loss += ", and an interrupted resync may have left its file systems inconsistent"
	}
	if !acceptLoss {
		return model.Errorf(model.ErrInvalid, "%s; bring node %s back online, or use --accept-loss", loss, g.Node)
	}
	logf("WARN: %s", loss)
	return nil
}

// CheckReplicas returns an error if a guest could not start from the replicas on this node.
func (f *Service) CheckReplicas(ctx context.Context, v model.Failover) error {
	if v.Synchronous {
		return f.Synchronous.CheckReplicas(ctx, v.Volumes)
	}
	_, err := f.Receiver.Common(ctx, v.Job, v.Volumes)
	return err
}

// fenceOwner checks that the guest can no longer be running on its owner, marks that node as fenced in its liveness
// record (model.Live, the store key with which it renews its lease), and returns the recovery that this allows.
//
// An expired lease is enough if the guest's protection record names the owner, which means that the guest was
// registered there for self-fencing. Otherwise the owner must have shut down cleanly or be confirmed to be powered off.
func (f *Service) fenceOwner(
	ctx context.Context, g state.Guest, confirmedOff bool, logf func(string, ...any),
) (m ha.Recover, err error) {
	v, sinceRenewal := f.Liveness.Verdict(g.Node)
	if !v.TakeoverAllowed {
		return m, model.Errorf(model.ErrBusy, "node %s may still be running guest %s: %s; retry later",
			g.Node, g.ID, v.Reason)
	}
	logf("node %s: %s", g.Node, v.Reason)
	live, revision := v.Live, v.Revision
	if !live.Fenced && !live.CleanShutdown {
		live = lease.Fence(live, f.Node)
		key := model.LivePrefix + g.Node
		revision, err = f.Store.Txn(ctx, store.Txn{
			If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Put(key, state.MustJSON(live))},
		})
		if errors.Is(err, store.ErrConflict) {
			return m, model.Errorf(model.ErrConflict, "node %s is responding again; guest %s remains there",
				g.Node, g.ID)
		}
		if err != nil {
			return m, state.WriteError("mark node "+g.Node+" as fenced", err)
		}
	}
	protection, err := storecache.Read[model.Protected](ctx, f.Store, model.ProtectedPrefix+g.ID.String())
	if err != nil {
		return m, state.WriteError("look up guest "+g.ID.String(), err)
	}
	selfFenced := protection.Value.Node == g.Node && (live.CoversGuest(g.ID) || sinceRenewal >= f.TakeoverDelay)
	if !live.CleanShutdown && !selfFenced {
		if err := f.ConfirmPowerOff(ctx, g, confirmedOff, logf); err != nil {
			return m, err
		}
	}
	to, err := storecache.Read[model.Node](ctx, f.Store, model.NodePrefix+f.Node)
	return ha.Recover{
		VMID: g.ID, From: g.Node, To: f.Node, LiveRevision: revision, ConfigRevision: g.Revision,
		ProtectedRevision: protection.Revision, ToRevision: to.Revision,
		DropLock: ha.IsStaleLock(g.Config.Lock()), Kind: ha.KindOf(g.Kind()),
	}, err
}

// ConfirmPowerOff returns an error unless a fence device or the operator confirms that the guest's node is off. Lease
// expiry proves that a guest has stopped only if the guest is registered with the guard (the node's self-fencing
// daemon).
func (f *Service) ConfirmPowerOff(
	ctx context.Context, g state.Guest, confirmedOff bool, logf func(string, ...any),
) error {
	out, err := f.queryPower(ctx, g.Node, confirmedOff)
	if err != nil {
		return err
	}
	if provesOff(out) {
		logf("%s confirms that node %s is powered off", out.Proof.Method, g.Node)
		return nil
	}
	var results []string
	for _, s := range out.Results {
		if deniesOff(s) {
			return model.Errorf(model.ErrBusy, "node %s may still be running guest %s, which was not protected by "+
				"the guard: %s reports: %v; power off the node", g.Node, g.ID, s.Method, s.Err)
		}
		results = append(results, fmt.Sprintf("%s: %s", s.Method, s.Reason))
	}
	for _, s := range f.Fencing.LivenessSignals(g.Node) {
		if ago := sys.BootTime() - s.At; ago < f.TakeoverDelay {
			return model.Errorf(model.ErrBusy, "node %s may still be running guest %s, which was not protected by "+
				"the guard: the node was last seen %v ago; power it off", g.Node, g.ID, ago.Round(time.Millisecond))
		}
	}
	if !confirmedOff {
		return model.Errorf(model.ErrBusy, "node %s may still be running guest %s, which was not protected by the "+
			"guard, and the node is not confirmed to be powered off%s; power it off, then use --node-is-off",
			g.Node, g.ID, strings.Join(append([]string{""}, results...), "; "))
	}
	logf("the operator confirmed that node %s is powered off", g.Node)
	return nil
}

// LocalDisks lists the disks that only a guest's node has. It omits CDs, which a recovery leaves behind, and cloud-init
// drives, which are regenerated.
func LocalDisks(conf *pveconf.Guest, all []pveconf.Storage) []pveconf.Disk {
	var out []pveconf.Disk
	for _, d := range conf.Disks() {
		if _, local := state.VolumesOf([]pveconf.Disk{d}, all); local != "" && !d.CloudInit() && !d.CDROM && !d.Shared {
			out = append(out, d)
		}
	}
	return out
}

// unreplicated returns the keys of the given local disks that cannot have a replica here, because they are excluded
// from replication or were added after the last sync. It returns none if the guest could not boot without them, or
// would have no disk left.
func (f *Service) unreplicated(g state.Guest, localDisks []pveconf.Disk) (keys []string) {
	s := f.Cache.Snapshot()
	// ReplicasOf reports a parse error
	jobs, _ := storecache.Decode(s, state.ReplicationCfgKey, pveconf.ParseReplications)
	hasReplica := map[string]bool{}
	for _, job := range jobs.Value {
		state, _ := storecache.Get[model.ReplicationState](s, model.ReplicationPrefix+job.ID)
		for _, d := range localDisks {
			if job.Guest == g.ID && job.Target == f.Node &&
				snapsync.Unusable(job, state.Value, g.Node, []pveconf.Disk{d}) == "" {
				hasReplica[d.Key] = true
			}
		}
	}
	hasJob := slices.ContainsFunc(jobs.Value, func(job pveconf.Replication) bool { return job.Guest == g.ID })
	for _, d := range localDisks {
		neverReplicated := !hasJob || d.NoReplicate || strings.HasPrefix(d.Volume, "/")
		if !hasReplica[d.Key] && (neverReplicated || len(hasReplica) > 0) {
			keys = append(keys, d.Key)
		}
	}
	disks := slices.DeleteFunc(g.Config.Drives(), func(d pveconf.Disk) bool { return d.CDROM })
	bootDisks := slices.DeleteFunc(g.Config.BootDevices(), func(key string) bool {
		return !slices.ContainsFunc(disks, func(d pveconf.Disk) bool { return d.Key == key })
	})
	if g.Kind() == model.CT {
		bootDisks = []string{"rootfs"}
	}
	if len(bootDisks) > 0 && slices.Contains(keys, bootDisks[0]) ||
		!slices.ContainsFunc(disks, func(d pveconf.Disk) bool { return !slices.Contains(keys, d.Key) }) {
		return nil
	}
	return keys
}

// VerifiedReplicas are replicas that a guest can fail over to according to the job's state record, together with that
// record's revision.
type VerifiedReplicas struct {
	snapsync.ReplicaSet
	revision int64
	volumes  []string
	previous storecache.Record[model.Failover] // the record of an earlier failover from the same node, if any
}

// Replicas describes the replicas for the transaction that moves the guest.
func (c VerifiedReplicas) Replicas() *ha.Replica {
	return &ha.Replica{
		Node: c.Job.Target, Revision: c.revision, Replaces: c.previous.Revision, Failover: model.Failover{
			To: c.Job.Target, Job: c.Job.ID, Volumes: c.volumes, Sync: c.State.Sync, Lost: c.Lost.Seconds(),
			Kept:        c.previous.Value.Kept,
			Synchronous: c.Job.Synchronous,
		},
	}
}

// ReplicasOf lists the replicas that can replace the given disks of a guest on node, least loss first. why explains the
// jobs that do not qualify.
func ReplicasOf(
	s storecache.Snapshot, id model.VMID, node string, localDisks []pveconf.Disk, now time.Time,
) (out []VerifiedReplicas, why string) {
	jobs, err := storecache.Decode(s, state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return nil, state.InFile(state.ReplicationCfgKey, err).Error()
	}
	live, _ := storecache.Get[model.Live](s, model.LivePrefix+node)
	previousFailover, _ := storecache.Get[model.Failover](s, model.FailoverKey(id, node))
	var volumes []string
	for _, d := range localDisks {
		volumes = append(volumes, d.Volume)
	}
	for _, job := range jobs.Value {
		if job.Guest != id {
			continue
		}
		// a record that cannot be decoded counts as never synced, so the job does not qualify
		state, _ := storecache.Get[model.ReplicationState](s, model.ReplicationPrefix+job.ID)
		if missing := snapsync.Unusable(job, state.Value, node, localDisks); missing != "" {
			why = strings.TrimPrefix(why+"; ", "; ") + job.ID + ": " + missing
			continue
		}
		out = append(out, VerifiedReplicas{
			snapsync.ReplicaSetOf(job, state.Value, live.Value, now), state.Revision, volumes, previousFailover,
		})
	}
	slices.SortStableFunc(out, func(a, b VerifiedReplicas) int { return cmp.Compare(a.Lost, b.Lost) })
	return out, why
}

// PromoteReplicas makes this node's replicas the disks of a guest that has failed over to it. It does nothing if they
// are promoted already, or if the guest has not failed over. The caller holds the guest's lock.
func (f *Service) PromoteReplicas(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
	kvs, _, err := f.Store.List(ctx, model.FailoverPrefix+id.String()+"/", store.Linearizable)
	if err != nil {
		return state.WriteError("look up guest "+id.String(), err)
	}
	for _, kv := range kvs {
		rec, err := storecache.Read[model.Failover](ctx, f.Store, kv.Key)
		if err != nil {
			return state.WriteError("look up guest "+id.String(), err)
		}
		if rec.Value.To != f.Node || rec.Value.Snapshot != "" {
			continue
		}
		if err := f.promote(ctx, id, kv.Key, rec, logf); err != nil {
			return fmt.Errorf("promote the replicas of guest %s: %w", id, err)
		}
	}
	return nil
}

func (f *Service) promote(
	ctx context.Context, id model.VMID, key string, rec storecache.Record[model.Failover], logf func(string, ...any),
) error {
	if rec.Value.Synchronous {
		return f.Synchronous.Promote(ctx, id)
	}
	free, err := f.Replicas.Seize(ctx, id)
	if err != nil {
		return err
	}
	defer free()
	next := rec.Value
	err = storage.RunWithStallTimeout(ctx, func(ctx context.Context) (err error) {
		next.Snapshot, err = f.Receiver.Adopt(ctx, next.Job, next.Volumes)
		return err
	})
	if err != nil {
		return err
	}
	err = f.recordPromotion(ctx, key, rec.Revision, next)
	if err != nil {
		return state.WriteError("record the failover", err)
	}
	logf("WARN: guest %s starts from its replicas of %s; up to %.1f s of writes are lost, or more if it kept "+
		"running while its node was unresponsive",
		id, snapsync.SnapshotTime(next.Snapshot).UTC().Format("2006-01-02 15:04:05.000"), next.Lost)
	return nil
}

// recordPromotion writes the failover record, and clears the job's last sync. The promoted volumes are the guest's
// disks now, so they must not count as replicas if the guest returns to its old node before the job is reversed.
func (f *Service) recordPromotion(ctx context.Context, key string, revision int64, next model.Failover) error {
	job, err := state.Read(ctx, f.Store, model.ReplicationPrefix+next.Job)
	if err != nil {
		return err
	}
	txn := store.Txn{
		If:   []store.Cond{{Key: key, Revision: revision}, {Key: job.Key, Revision: job.ModRevision}},
		Then: []store.Op{store.Put(key, state.MustJSON(next))},
	}
	if job.ModRevision != 0 {
		_, failedNode, _ := model.ParseFailoverKey(key)
		unsynced := model.ReplicationState{Source: failedNode, Target: f.Node, Volumes: next.Volumes}
		txn.Then = append(txn.Then, store.Put(job.Key, state.MustJSON(unsynced)))
	}
	_, err = f.Store.Txn(ctx, txn)
	return err
}
