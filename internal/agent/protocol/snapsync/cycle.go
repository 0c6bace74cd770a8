// Package snapsync implements scheduled replication of guests' disks to other nodes: the sync cycle of a job, its
// schedule, the target's side, and failover to the replicas. A volume's lineage is the list of its snapshots, and a
// mark is one of them, with its name and unique ID.
//
// It does not know how nodes communicate, or how a consistent snapshot of a guest's disks is taken. Invariants: after
// any interruption, each replica equals its disk at some snapshot; both sides keep their newest common snapshot;
// snapshots are matched by ID, never by name; the target deletes only volumes that are replicas.
//
// Start reading with [Cycle.Run].
package snapsync

import (
	"context"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// Storage is a storage whose volumes can be replicated.
type Storage interface {
	storage.Driver
	storage.Snapshotter
	storage.Replicator
}

// Local is the guest's node.
type Local interface {
	// Storage returns model.ErrInvalid for a volume that cannot be replicated.
	Storage(volume string) (Storage, error)
	// Snapshot takes a consistent snapshot of a guest's volumes. It returns model.ErrBusy if another operation is using
	// the guest.
	Snapshot(ctx context.Context, id model.VMID, volumes []string, name string) error
}

// Remote is the target, where a [Receiver] serves the calls.
type Remote interface {
	// Lineages calls Receiver.LineagesWithPartials.
	Lineages(ctx context.Context, id model.VMID, volumes []string) (map[string]storage.Lineage, error)
	// Receive makes the target receive the stream that send writes.
	Receive(ctx context.Context, id model.VMID, volume string, t Transfer, send func(io.Writer) error) error
	Prune(ctx context.Context, id model.VMID, keep Retention) error
}

// Cycle is one run of a job. It brings the target's replicas up to date.
type Cycle struct {
	Job     string // the job's ID
	Guest   model.VMID
	Volumes []string
	Local   Local
	Remote  Remote
	Rate    int64 // bytes per second, 0 for no limit
	Now     func() time.Time
	Logf    func(format string, args ...any)
	// Snapshots returns the names of the guest's snapshots, which are replicated too. It is nil for a target that
	// does not support [Transfer.Base].
	Snapshots func() []string
	// Complete also sends the snapshots that are older than the last sync, even if that takes a full sync.
	Complete bool
	// Invalidate is called when a replica loses its last sync before the new one arrives. It may be nil.
	Invalidate func(ctx context.Context) error
	// Digests calls [Receiver.Digests] on the target. Without it, no volume is sent in segments.
	Digests func(ctx context.Context, volume, base string, ranges []storage.Range) ([]byte, error)
	// Synced is the recorded time of the last sync, or zero.
	Synced time.Time
}

// Prefix returns the prefix of the names of a job's snapshots.
func Prefix(job string) string { return "rep_" + job + "_" }

var jobSnapshotPattern = regexp.MustCompile(`^rep_[0-9]+-[0-9]+_[0-9]+$`)

// SnapshotAt returns the name of a job's snapshot for a time that [Cycle.Run] has returned.
func SnapshotAt(job string, at time.Time) string {
	return Prefix(job) + strconv.FormatInt(at.UnixMilli(), 10)
}

// IsJobSnapshot reports whether a snapshot belongs to a replication job. Such a snapshot may be deleted if it is in the
// way, at the cost of a full sync.
func IsJobSnapshot(snapshot string) bool { return jobSnapshotPattern.MatchString(snapshot) }

// Run performs one sync, and returns the time of the snapshot that the target then has. The next cycle reuses or
// removes whatever an interrupted one leaves.
func (c Cycle) Run(ctx context.Context) (at time.Time, err error) {
	remote, err := c.resumeInterrupted(ctx)
	if err != nil {
		return at, err
	}
	local, err := c.localLineages(ctx, remote)
	if err != nil {
		return at, err
	}
	storage.Phase(ctx, model.PhaseSnapshot)
	at = c.Now()
	name := SnapshotAt(c.Job, at)
	if err := c.Local.Snapshot(ctx, c.Guest, c.Volumes, name); err != nil {
		return at, err
	}
	routes, err := c.routes(ctx, local, remote, name)
	if err != nil {
		return at, err
	}
	for _, v := range sendOrder(c.Volumes, routes) {
		if err := c.send(ctx, v, routes[v], name, remote); err != nil {
			return at, fmt.Errorf("%s: %w", v, err)
		}
	}
	storage.Phase(ctx, model.PhaseApplyLog)
	keep := Retention{Job: c.Job, Snapshot: name, Volumes: c.Volumes}
	newest := func(_, snapshot string) bool { return snapshot == name }
	if err := errors.Join(c.Remote.Prune(ctx, c.Guest, keep), c.prune(ctx, newest)); err != nil {
		c.Logf("NOTE: cannot delete old snapshots until the next sync: %v", err)
	}
	c.bookmark(ctx, name)
	return at, nil
}

// resumeInterrupted completes the partial transfers of an earlier cycle, and returns the target's lineages afterwards.
func (c Cycle) resumeInterrupted(ctx context.Context) (remote map[string]storage.Lineage, err error) {
	remote, err = c.Remote.Lineages(ctx, c.Guest, c.Volumes)
	if err != nil {
		return nil, err
	}
	resumedAny := false
	for _, v := range c.Volumes {
		token := remote[v].ResumeToken
		if token == "" {
			continue
		}
		s, err := c.Local.Storage(v)
		if err != nil {
			return nil, err
		}
		r, ok := s.(storage.Resumer)
		if !ok {
			continue
		}
		local, err := s.Lineage(ctx, v)
		if err != nil {
			return nil, err
		}
		t, ok := resumeTransfer(local, remote[v])
		if !ok {
			continue
		}
		c.Logf("%s: resuming interrupted transfer", v)
		storage.Phase(ctx, model.PhaseReplicate)
		err = c.Remote.Receive(ctx, c.Guest, v, t, func(w io.Writer) error {
			return r.SendRest(ctx, v, token, c.meteredWriter(ctx, w, 0))
		})
		if errors.Is(err, storage.ErrNotFound) {
			c.Logf("%s: the snapshot of the interrupted transfer no longer exists, restarting the transfer: %v", v, err)
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", v, err)
		}
		resumedAny = true
	}
	if !resumedAny {
		return remote, nil
	}
	return c.Remote.Lineages(ctx, c.Guest, c.Volumes)
}

// bookmark creates a bookmark of the snapshot that the target has, so that the next sync is incremental even if the
// snapshot is deleted here.
func (c Cycle) bookmark(ctx context.Context, snapshot string) {
	for _, v := range c.Volumes {
		s, err := c.Local.Storage(v)
		if b, ok := s.(storage.Bookmarker); ok && err == nil {
			err = b.Bookmark(ctx, v, snapshot, strings.TrimSuffix(Prefix(c.Job), "_"))
		}
		if err != nil {
			c.Logf("WARN: %s: cannot create a bookmark of %s: %v", v, snapshot, err)
		}
	}
}

// localLineages returns the volumes' lineages, and removes the job's snapshots except for the target's newest
// one and that of a partial transfer.
func (c Cycle) localLineages(
	ctx context.Context, remote map[string]storage.Lineage,
) (map[string]storage.Lineage, error) {
	all, needed := map[string]storage.Lineage{}, map[string][]string{}
	for _, v := range c.Volumes {
		s, err := c.Local.Storage(v)
		if err != nil {
			return nil, err
		}
		local, err := s.Lineage(ctx, v)
		if err != nil {
			return nil, err
		}
		if l, ok := remote[v]; ok && !l.Replica { // checked before deleting a snapshot that the two may have in common
			return nil, notAReplica(v)
		}
		all[v], needed[v] = local, []string{commonSnapshot(local, remote[v])}
		if staging := remote[v].Staging; staging != nil {
			if i := indexOf(local.Marks, storage.Mark{ID: staging.Partial.Mark}); i >= 0 {
				needed[v] = append(needed[v], local.Marks[i].Snapshot)
			}
		}
	}
	if err := c.prune(ctx, func(v, name string) bool { return slices.Contains(needed[v], name) }); err != nil {
		c.Logf("NOTE: cannot delete the snapshot of an earlier sync until the next sync: %v", err)
	}
	return all, nil
}

// routes plans the streams that lead to the snapshot until. local has the lineages from before that snapshot was taken.
func (c Cycle) routes(
	ctx context.Context, local, remote map[string]storage.Lineage, until string,
) (map[string]route, error) {
	var snapshots []string
	if c.Snapshots != nil {
		snapshots = c.Snapshots()
	}
	routes := map[string]route{}
	for _, v := range c.Volumes {
		l := local[v]
		if len(snapshots) > 0 { // a guest snapshot may have been taken since the lineage was read
			var err error
			if l, err = c.lineageBefore(ctx, v, until); err != nil {
				return nil, err
			}
		}
		for _, m := range l.Marks {
			if c.Complete && m.ID == "" && slices.Contains(snapshots, m.Snapshot) {
				return nil, model.Errorf(model.ErrInvalid,
					"snapshot %s of %s was created by another program and cannot be replicated; delete it",
					m.Snapshot, v)
			}
		}
		r := findRoute(l, remote[v], snapshots, c.Complete)
		if c.Snapshots == nil {
			r.first = Transfer{Whole: r.first.Whole}
		}
		routes[v] = r
	}
	return routes, nil
}

// lineageBefore returns the lineage of a volume up to, but without, a snapshot.
func (c Cycle) lineageBefore(ctx context.Context, volume, snapshot string) (storage.Lineage, error) {
	s, err := c.Local.Storage(volume)
	if err != nil {
		return storage.Lineage{}, err
	}
	l, err := s.Lineage(ctx, volume)
	if i := slices.Index(names(l.Marks), snapshot); i >= 0 {
		l.Marks = l.Marks[:i]
	}
	return l, err
}

func notAReplica(volume string) error {
	return model.Errorf(model.ErrConflict, "volume %s exists on the target and is not a replica, so it was left "+
		"unchanged. After a migration or failover, the target converts it and the job retries by itself. If this "+
		"persists, the volume may have data that the guest lacks; inspect it before you delete it there", volume)
}

// commonSnapshot returns the local snapshot or bookmark that matches a replica's newest job snapshot, or "".
func commonSnapshot(local, remote storage.Lineage) string {
	last := lastJobSnapshot(remote.Marks)
	if !remote.Replica || last < 0 {
		return ""
	}
	newest := remote.Marks[last].ID
	for _, m := range slices.Concat(local.Marks, local.Bookmarks) {
		if m.ID != "" && m.ID == newest {
			return m.Snapshot
		}
	}
	return ""
}

// lastJobSnapshot returns the index of the newest job snapshot, or -1. Later ones on a replica are from other programs,
// or guest snapshots that an interrupted cycle has sent.
func lastJobSnapshot(marks []storage.Mark) int {
	for i, m := range slices.Backward(marks) {
		if IsJobSnapshot(m.Snapshot) {
			return i
		}
	}
	return -1
}

// sendOrder is the order in which volumes are sent. A replica that receives changes also keeps its previous sync,
// and one that is replaced or rolled back does not. Sending those last keeps a consistent set for as long as possible.
func sendOrder(volumes []string, routes map[string]route) []string {
	var changed, replaced []string
	for _, v := range volumes {
		if r := routes[v]; r.first.Whole || r.discardsLastSync {
			replaced = append(replaced, v)
		} else {
			changed = append(changed, v)
		}
	}
	return append(changed, replaced...)
}

func (c Cycle) send(
	ctx context.Context, volume string, r route, until string, remote map[string]storage.Lineage,
) error {
	s, err := c.Local.Storage(volume)
	if err != nil {
		return err
	}
	if r.since == "" {
		c.Logf("%s: full sync", volume)
	} else {
		c.Logf("%s: incremental sync since %s", volume, r.since)
	}
	if segmenter, ok := s.(Segmenter); ok && remote[volume].Staging != nil && c.Digests != nil {
		storage.Phase(ctx, model.PhaseReplicate)
		return segmenter.SendSegments(ctx, until, c.target(volume, r, remote))
	}
	if len(r.via) > 0 {
		c.Logf("%s: sending snapshots %s", volume, strings.Join(r.via, ", "))
	}
	from, t, discards := r.since, r.first, r.discardsLastSync && c.Invalidate != nil
	for _, to := range append(r.via, until) {
		// a full stream keeps the old replica until it has arrived, so it invalidates nothing yet
		if discards && !t.Whole {
			if err := c.Invalidate(ctx); err != nil {
				return err
			}
			discards = false
		}
		storage.Phase(ctx, model.PhaseReplicate)
		var total int64
		if e, ok := s.(storage.Estimator); ok {
			total = e.Estimate(ctx, volume, from, to)
		}
		err := c.Remote.Receive(ctx, c.Guest, volume, t, func(w io.Writer) error {
			return s.SendSince(ctx, volume, from, to, c.meteredWriter(ctx, w, total))
		})
		if err != nil {
			return err
		}
		from, t = to, Transfer{Base: to}
	}
	return nil
}

// meteredWriter limits the rate of a stream and reports its progress. total is an estimate, or 0.
func (c Cycle) meteredWriter(ctx context.Context, w io.Writer, total int64) io.Writer {
	return storage.RateLimited(ctx, storage.ProgressWriter(storage.WithProgress(ctx, func(done, _ int64) {
		if total > 0 {
			total = max(total, done)
		}
		storage.Progress(ctx, done, total)
	}), w), c.Rate)
}

// prune deletes the job's local snapshots, except those for which keep returns true.
func (c Cycle) prune(ctx context.Context, keep func(volume, snapshot string) bool) error {
	var errs []error
	for _, v := range c.Volumes {
		s, err := c.Local.Storage(v)
		if err == nil {
			err = dropSnapshots(ctx, s, v, func(name string) bool {
				return !keep(v, name) && strings.HasPrefix(name, Prefix(c.Job))
			})
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// DeleteSnapshots deletes all local snapshots of the job.
func (c Cycle) DeleteSnapshots(ctx context.Context) error {
	return c.prune(ctx, func(_, _ string) bool { return false })
}

func dropSnapshots(ctx context.Context, s Storage, volume string, drop func(name string) bool) error {
	all, err := s.Snapshots(ctx, volume)
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range all {
		if drop(name) {
			errs = append(errs, s.DeleteSnapshot(ctx, volume, name))
			storage.ResetStallTimeout(ctx)
		}
	}
	return errors.Join(errs...)
}
