package snapsync

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage"
)

// ReplicaSet describes the replicas that a job's target has of a guest, for a failover.
type ReplicaSet struct {
	Job   pveconf.Replication
	State model.ReplicationState
	// Lost is the longest time for which the guest can have written after the last sync, until its node became
	// unresponsive. Bound is the loss that the job allows.
	Lost, Bound time.Duration
}

// Unusable returns the reason why a job's replicas cannot replace the disks of a guest that node owned, or "" if they
// can. It ignores their age.
func Unusable(job pveconf.Replication, s model.ReplicationState, node string, disks []pveconf.Disk) string {
	switch {
	case job.Remove != "":
		return "the job is being removed"
	case job.Target == node:
		return "the job is paused until it reverses, because the guest is on its target node"
	case job.Synchronous && s.Synchronous.Since == 0, !job.Synchronous && s.Sync == 0:
		return "no sync has completed yet"
	case s.Source != node:
		return "the replicas date from when node " + s.Source + " owned the guest"
	case s.Target != job.Target:
		return "the replicas are on node " + s.Target + " and not yet on " + job.Target
	}
	for _, d := range disks {
		i := slices.Index(s.Volumes, d.Volume)
		switch {
		case i < 0:
			return "there is no replica of " + d.Volume
		case i < len(s.Keys) && s.Keys[i] != d.Key:
			return fmt.Sprintf("the replica of %s was created when it was attached as %s, not %s",
				d.Volume, s.Keys[i], d.Key)
		}
	}
	return ""
}

// ReplicaSetOf computes the data loss of a failover to a job's replicas. live is the liveness record, by which the
// guest's node renews its lease: either the current one or that from the time of its failure.
func ReplicaSetOf(job pveconf.Replication, s model.ReplicationState, live model.Live, now time.Time) ReplicaSet {
	if job.Synchronous { // a synchronous job allows no loss, so Bound is 0
		c := ReplicaSet{Job: job, State: s}
		if c.State.Sync = s.Synchronous.Since; !replica.Current(s, s.Source) {
			c.Lost = max(time.Second, now.Sub(time.Unix(c.State.Sync, 0)))
		}
		return c
	}
	return ReplicaSet{
		Job: job, State: s, Lost: max(0, lossInterval(s, live, now)+renewalSlack),
		Bound: job.AllowedLoss(time.Unix(s.Sync, 0)),
	}
}

// renewalSlack is how long a node may have run after its last lease renewal without being late for the next: the
// interval of a second, and half a second for delivery.
const renewalSlack = 1500 * time.Millisecond

// lossInterval returns the time from the last sync to the last lease renewal of the guest's node, by that node's boot
// clock. s.Clock and live.Seq are those two times. live.Online and live.OnlineSeq are when its agent (the per-node
// daemon) came online, by the wall clock and the boot clock.
//
// If the node has rebooted since the sync, the time until the agent started is taken from the wall clock. The result is
// at least the time for which that agent ran, even if a wall clock was wrong. A record without OnlineSeq counts from
// the boot instead, which overstates the loss.
func lossInterval(s model.ReplicationState, live model.Live, now time.Time) time.Duration {
	if s.BootID != "" && s.BootID == live.BootID {
		//nolint:gosec // microseconds since a boot
		return time.Duration(int64(live.Seq)-int64(s.Clock)) * time.Microsecond
	}
	agentUptime := time.Duration(live.Seq-min(live.OnlineSeq, live.Seq)) * time.Microsecond //nolint:gosec // as above
	lastRenewal := time.Unix(live.Online+1, 0).Add(agentUptime)                             // Online is rounded down
	if lastRenewal.After(now) {
		lastRenewal = now
	}
	return max(agentUptime, lastRenewal.Sub(time.Unix(s.Sync, 0)))
}

// SnapshotTime returns when a job's snapshot was taken, or zero for any other snapshot.
func SnapshotTime(snapshot string) time.Time {
	ms, err := strconv.ParseInt(snapshot[strings.LastIndex(snapshot, "_")+1:], 10, 64)
	if !IsJobSnapshot(snapshot) || err != nil {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// Common returns the newest snapshot of a job that all volumes have on this node, or model.ErrConflict if there is
// none. It also accepts volumes that an interrupted Adopt has promoted.
func (k Receiver) Common(ctx context.Context, job string, volumes []string) (snapshot string, err error) {
	var all []string
	for i, v := range volumes {
		s, err := k.storageOf(v)
		if err != nil {
			return "", err
		}
		l, err := s.Lineage(ctx, v)
		if err != nil {
			return "", err
		}
		var shared []string
		for _, m := range l.Marks {
			if strings.HasPrefix(m.Snapshot, Prefix(job)) && (i == 0 || slices.Contains(all, m.Snapshot)) {
				shared = append(shared, m.Snapshot)
			}
		}
		if all = shared; len(all) == 0 {
			return "", model.Errorf(model.ErrConflict,
				"replica of %s has no snapshot in common with the guest's other disks", v)
		}
	}
	return all[len(all)-1], nil
}

// Adopt rolls a guest's replicas back to their newest common snapshot, promotes them to writable disks, and returns
// that snapshot. It may be repeated only until the guest has been started. The caller has ensured that the guest's old
// node can no longer write.
func (k Receiver) Adopt(ctx context.Context, job string, volumes []string) (snapshot string, err error) {
	if snapshot, err = k.Common(ctx, job, volumes); err != nil {
		return "", err
	}
	for _, v := range volumes { // roll all back before any becomes writable
		if err := k.rollBack(ctx, v, snapshot); err != nil {
			return "", fmt.Errorf("%s: %w", v, err)
		}
	}
	for _, v := range volumes {
		s, err := k.storageOf(v)
		if err == nil {
			err = s.Promote(ctx, v)
		}
		if err != nil {
			return "", fmt.Errorf("%s: %w", v, err)
		}
	}
	return snapshot, nil
}

func (k Receiver) rollBack(ctx context.Context, volume, snapshot string) error {
	s, err := k.storageOf(volume)
	if err != nil {
		return err
	}
	l, err := s.Lineage(ctx, volume)
	if err != nil {
		return err
	}
	newest := l.Marks[len(l.Marks)-1].Snapshot == snapshot
	switch {
	case l.Replica && newest:
		return nil
	case !l.Replica && !newest:
		return model.Errorf(model.ErrConflict, "the volume is not a replica and is newer than the replicas of the "+
			"guest's other disks; inspect it manually")
	}
	// An interrupted incoming migration may have written to the promoted replica, so that is rolled back too. On a
	// storage that cannot do that, the job's record lists no usable replica during a migration.
	if err := s.Demote(ctx, volume, snapshot); l.Replica || !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	return nil
}

// setAsideName returns the new name of a disk that is set aside (see [Receiver.SetAside]). It keeps the guest's ID, so
// that the disk is listed with the guest's volumes, and the base in the ID of a linked clone.
func setAsideName(volume string, at time.Time) string {
	name := storage.BaseName(volume)
	kind, rest, _ := strings.Cut(name, "-")
	vmid, rest, _ := strings.Cut(rest, "-")
	return fmt.Sprintf("%s%s-%s-lost-%d-%s", strings.TrimSuffix(volume, name), kind, vmid, at.Unix(), rest)
}

// setAsideSnapshot is taken of a set-aside disk, to measure what was written after the last sync.
const setAsideSnapshot = "lost"

// SetAside runs on a node that has returned after a failover. It renames the guest's old disks, with the time of the
// failover in their names, and creates replicas in their place, at the snapshot from which the guest was started
// elsewhere. It deletes nothing, and may be repeated until it succeeds. A missing disk is storage.ErrNotFound, unless
// missingIsFinal says that it will not reappear. The caller has ensured that nothing on this node writes the disks.
func (k Receiver) SetAside(
	ctx context.Context, f model.Failover, missingIsFinal bool, logf func(string, ...any),
) (kept []model.KeptDisk, err error) {
	for _, v := range f.Volumes {
		s, err := k.storageOf(v)
		if err != nil {
			return kept, err
		}
		disk, err := setAside(ctx, s, v, f)
		if missingIsFinal && errors.Is(err, storage.ErrNotFound) {
			logf("WARN: %s no longer exists on this node", v)
			continue
		}
		if err != nil {
			return kept, fmt.Errorf("set aside %s: %w", v, err)
		}
		logf("kept %s as %s: %s", v, disk.Volume, describeLoss(disk))
		kept = append(kept, disk)
		if _, seededLater := s.(storage.Stager); seededLater {
			continue
		}
		if err := recreateReplica(ctx, s, v, disk.Volume, f.Snapshot); err != nil {
			logf("WARN: cannot create the replica of %s from local data, so the next sync will be a full sync: %v",
				v, err)
		}
	}
	return kept, nil
}

// Seed copies set-aside disks that have no snapshot of the last sync, so that the job, which now replicates to this
// node, can compare the guest's disks with the copies. Failures only make that sync send more.
func (k Receiver) Seed(ctx context.Context, kept []model.KeptDisk, logf func(string, ...any)) {
	for _, disk := range kept {
		s, err := k.storageOf(disk.Of)
		if stager, ok := s.(storage.Stager); ok {
			storage.Phase(ctx, model.PhaseCopy)
			err = stager.Seed(ctx, disk.Of, disk.Volume)
		}
		if err != nil {
			logf("WARN: cannot copy %s, so the next sync will send the whole disk: %v", disk.Volume, err)
		}
	}
}

// SetAsideVolumes lists the set-aside disks on the available storages. It recognizes them by their names, which outlast
// the record of the failover.
func (k Receiver) SetAsideVolumes(ctx context.Context) (kept []storage.Volume) {
	all, _ := k.Storages()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		volumes, _ := all[name].List(ctx)
		for _, v := range volumes {
			if v.VMID != 0 && setAsidePattern.MatchString(storage.BaseName(v.ID)) {
				kept = append(kept, v)
			}
		}
	}
	return kept
}

var setAsidePattern = regexp.MustCompile(`^[a-z]+-[0-9]+-lost-[0-9]+-`)

func describeLoss(d model.KeptDisk) string {
	if d.Bytes < 0 {
		return "the amount of data written since the last sync is unknown"
	}
	return fmt.Sprintf("%d bytes changed since the last sync", d.Bytes)
}

// setAside renames one disk, unless that was done before.
func setAside(ctx context.Context, s Storage, volume string, f model.Failover) (model.KeptDisk, error) {
	disk := model.KeptDisk{Volume: setAsideName(volume, time.Unix(f.At, 0)), Of: volume}
	l, err := s.Lineage(ctx, volume)
	if err == nil && !l.Replica {
		err = s.Rename(ctx, volume, disk.Volume)
	}
	if err != nil && !errors.Is(err, storage.ErrNotFound) {
		return disk, err
	}
	if l, err = s.Lineage(ctx, disk.Volume); err != nil {
		return disk, err
	}
	if !slices.ContainsFunc(l.Marks, func(m storage.Mark) bool { return m.Snapshot == setAsideSnapshot }) {
		err := s.Snapshot(ctx, disk.Volume, setAsideSnapshot)
		// an image file may already have a snapshot of that name that its lineage omits, or support no snapshots
		if err != nil && !errors.Is(err, model.ErrInvalid) && !errors.Is(err, storage.ErrExists) {
			return disk, err
		}
	}
	var n counter
	storage.Phase(ctx, model.PhaseSnapshot)
	if err := sendWithProgress(ctx, s, disk.Volume, f.Snapshot, setAsideSnapshot, &n); err != nil {
		n = -1 // for example, the snapshot no longer exists
	}
	disk.Bytes = int64(n)
	return disk, nil
}

// recreateReplica creates a replica under the old name from a snapshot of the set-aside disk, unless that volume
// exists.
func recreateReplica(ctx context.Context, s Storage, volume, kept, snapshot string) error {
	if _, err := s.Lineage(ctx, volume); !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	if b, ok := s.(storage.Brancher); ok {
		if err := b.Branch(ctx, volume, kept, snapshot); !errors.Is(err, errors.ErrUnsupported) {
			return err
		}
	}
	storage.Phase(ctx, model.PhaseCopy)
	send := func(w io.Writer) error { return sendWithProgress(ctx, s, kept, "", snapshot, w) }
	return pipe(send, func(r io.Reader) error { return s.ReceiveInto(ctx, volume, r) })
}

// sendWithProgress is SendSince with a progress report, which has a total if the storage can estimate one.
func sendWithProgress(ctx context.Context, s Storage, volume, from, to string, w io.Writer) error {
	w = storage.ProgressWriter(ctx, w)
	if e, ok := s.(storage.Estimator); ok {
		if total := e.Estimate(ctx, volume, from, to); total > 0 {
			storage.ExpectBytes(w, total)
		}
	}
	if err := s.SendSince(ctx, volume, from, to, w); err != nil {
		return err
	}
	storage.ExpectBytes(w, 0)
	return nil
}

// pipe runs from and to concurrently, and connects them.
func pipe(from func(io.Writer) error, to func(io.Reader) error) error {
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := from(w)
		w.CloseWithError(err)
		sent <- err
	}()
	err := to(r)
	_ = r.CloseWithError(errors.Join(err, io.ErrClosedPipe)) // unblocks from if to has stopped reading
	if sendErr := <-sent; sendErr != nil && !errors.Is(sendErr, io.ErrClosedPipe) {
		return sendErr
	}
	return err
}

// counter counts the bytes that are written.
type counter int64

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}
