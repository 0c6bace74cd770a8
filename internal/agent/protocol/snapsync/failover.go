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

// Copy is what a job's target has of a guest whose node is lost.
type Copy struct {
	Job   pveconf.Replication
	State model.ReplicationState
	// Lost is for how long at most the guest wrote after the copies' moment, until its node fell silent; Bound is how much the job lets be lost.
	Lost, Bound time.Duration
}

// Missing says what keeps the copies of a job from standing in for disks of a guest that node had, "" for nothing. How old they are is no part of it.
func Missing(job pveconf.Replication, s model.ReplicationState, node string, disks []pveconf.Disk) string {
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
			return fmt.Sprintf("the replica of %s was created when it was attached as %s, not %s", d.Volume, s.Keys[i], d.Key)
		}
	}
	return ""
}

// CopyOf weighs a job's copies: live is the record of the guest's node, as it was when that was lost or as it is now.
func CopyOf(job pveconf.Replication, s model.ReplicationState, live model.Live, now time.Time) Copy {
	if job.Synchronous { // it allows no loss
		c := Copy{Job: job, State: s}
		if c.State.Sync = s.Synchronous.Since; !replica.Current(s, s.Source) {
			c.Lost = max(time.Second, now.Sub(time.Unix(c.State.Sync, 0)))
		}
		return c
	}
	return Copy{Job: job, State: s, Lost: max(0, lost(s, live, now)+unheard), Bound: job.MayLose(time.Unix(s.Sync, 0))}
}

// unheard is how long a node may have lived after its last renewal without being late with the next: a second, and half of one for that to arrive.
const unheard = 1500 * time.Millisecond

// lost is the time from the last sync to the last renewal, by the boot clock of the guest's node. If that has rebooted
// since, its wall clock gives the time until its agent started. The result is at least the time for which that agent
// ran, whatever clock was wrong. A record without OnlineSeq counts from the boot instead, which overstates the loss.
func lost(s model.ReplicationState, live model.Live, now time.Time) time.Duration {
	if s.BootID != "" && s.BootID == live.BootID {
		return time.Duration(int64(live.Seq)-int64(s.Clock)) * time.Microsecond //nolint:gosec // microseconds since a boot
	}
	ran := time.Duration(live.Seq-min(live.OnlineSeq, live.Seq)) * time.Microsecond //nolint:gosec // as above
	last := time.Unix(live.Online+1, 0).Add(ran)                                    // Online is rounded down
	if last.After(now) {
		last = now
	}
	return max(ran, last.Sub(time.Unix(s.Sync, 0)))
}

// Moment is when a job's snapshot was made, zero for any other.
func Moment(snapshot string) time.Time {
	ms, err := strconv.ParseInt(snapshot[strings.LastIndex(snapshot, "_")+1:], 10, 64)
	if !Made(snapshot) || err != nil {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}

// Common is the newest snapshot of a job that all volumes have here. model.ErrConflict if there is none, and for a volume that is no copy, unless an Adopt
// that broke off has made it one.
func (k Keeper) Common(ctx context.Context, job string, volumes []string) (snapshot string, err error) {
	var all []string
	for i, v := range volumes {
		s, err := k.of(v)
		if err != nil {
			return "", err
		}
		l, err := s.Lineage(ctx, v)
		if err != nil {
			return "", err
		}
		var here []string
		for _, m := range l.Marks {
			if strings.HasPrefix(m.Snapshot, Prefix(job)) && (i == 0 || slices.Contains(all, m.Snapshot)) {
				here = append(here, m.Snapshot)
			}
		}
		if all = here; len(all) == 0 {
			return "", model.Errorf(model.ErrConflict, "replica of %s has no snapshot in common with the guest's other disks", v)
		}
	}
	return all[len(all)-1], nil
}

// Adopt makes a guest's own disks of its copies here, all as they were at the newest moment that all have, and returns the snapshot of that. It may be
// repeated until the guest has been started, and not after that. The caller has made sure that the guest's old node writes nothing.
func (k Keeper) Adopt(ctx context.Context, job string, volumes []string) (snapshot string, err error) {
	if snapshot, err = k.Common(ctx, job, volumes); err != nil {
		return "", err
	}
	for _, v := range volumes { // all go back before one can be written
		if err := k.goBack(ctx, v, snapshot); err != nil {
			return "", fmt.Errorf("%s: %w", v, err)
		}
	}
	for _, v := range volumes {
		s, err := k.of(v)
		if err == nil {
			err = s.Promote(ctx, v)
		}
		if err != nil {
			return "", fmt.Errorf("%s: %w", v, err)
		}
	}
	return snapshot, nil
}

func (k Keeper) goBack(ctx context.Context, volume, snapshot string) error {
	s, err := k.of(volume)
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
		return model.Errorf(model.ErrConflict, "the volume is not a replica and is newer than the replicas of the guest's other disks; inspect it manually")
	}
	// A guest that was on its way here may have written a part of its disk into the copy, so that goes back as well. A storage that cannot do that has no
	// copies while one is written: the job says so.
	if err := s.Demote(ctx, volume, snapshot); l.Replica || !errors.Is(err, storage.ErrNotFound) {
		return err
	}
	return nil
}

// keptName is the name under which a disk is set aside: the guest's own, so that it is found with its disks. What a clone's id says of its base stays.
func keptName(volume string, at time.Time) string {
	name := storage.BaseName(volume)
	kind, rest, _ := strings.Cut(name, "-")
	vmid, rest, _ := strings.Cut(rest, "-")
	return fmt.Sprintf("%s%s-%s-lost-%d-%s", strings.TrimSuffix(volume, name), kind, vmid, at.Unix(), rest)
}

// lastSnapshot is made of a disk that is set aside, to see what was written after the copy.
const lastSnapshot = "lost"

// SetAside gives the disks that a lost node has of a guest other names, which say when the failover was, and makes copies in their place of what they were at
// the snapshot from which the guest went on elsewhere. It may be repeated until it succeeds. Nothing is deleted. storage.ErrNotFound for a disk that is not there,
// unless gone says that it will not come any more. The caller has made sure that nothing here writes the disks.
func (k Keeper) SetAside(ctx context.Context, f model.Failover, gone bool, logf func(string, ...any)) (kept []model.KeptDisk, err error) {
	for _, v := range f.Volumes {
		s, err := k.of(v)
		if err != nil {
			return kept, err
		}
		disk, err := setAside(ctx, s, v, f)
		if gone && errors.Is(err, storage.ErrNotFound) {
			logf("WARN: %s no longer exists on this node", v)
			continue
		}
		if err != nil {
			return kept, fmt.Errorf("set aside %s: %w", v, err)
		}
		logf("kept %s as %s: %s", v, disk.Volume, written(disk))
		kept = append(kept, disk)
		if _, seeded := s.(storage.Stager); seeded {
			continue
		}
		if err := again(ctx, s, v, disk.Volume, f.Snapshot); err != nil {
			logf("WARN: cannot create the replica of %s from local data, so the next sync will be a full sync: %v", v, err)
		}
	}
	return kept, nil
}

// Seed copies set-aside disks that have no snapshot of the last sync, so that the reversed job can compare its disks
// with them. Failures only make that sync send more.
func (k Keeper) Seed(ctx context.Context, kept []model.KeptDisk, logf func(string, ...any)) {
	for _, disk := range kept {
		s, err := k.of(disk.Of)
		if stager, ok := s.(storage.Stager); ok {
			storage.Phase(ctx, model.PhaseCopy)
			err = stager.Seed(ctx, disk.Of, disk.Volume)
		}
		if err != nil {
			logf("WARN: cannot copy %s, so the next sync will send the whole disk: %v", disk.Volume, err)
		}
	}
}

// SetAsideVolumes lists the set-aside disks on the storages that are available. It goes by their names, which outlast
// the record of the failover.
func (k Keeper) SetAsideVolumes(ctx context.Context) (kept []storage.Volume) {
	all, _ := k.Storages()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		volumes, _ := all[name].List(ctx)
		for _, v := range volumes {
			if v.VMID != 0 && keptPattern.MatchString(storage.BaseName(v.ID)) {
				kept = append(kept, v)
			}
		}
	}
	return kept
}

var keptPattern = regexp.MustCompile(`^[a-z]+-[0-9]+-lost-[0-9]+-`)

func written(d model.KeptDisk) string {
	if d.Bytes < 0 {
		return "the amount of data written since the last sync is unknown"
	}
	return fmt.Sprintf("%d bytes changed since the last sync", d.Bytes)
}

// setAside renames one disk, unless that was done before.
func setAside(ctx context.Context, s Storage, volume string, f model.Failover) (model.KeptDisk, error) {
	disk := model.KeptDisk{Volume: keptName(volume, time.Unix(f.At, 0)), Of: volume}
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
	if !slices.ContainsFunc(l.Marks, func(m storage.Mark) bool { return m.Snapshot == lastSnapshot }) {
		err := s.Snapshot(ctx, disk.Volume, lastSnapshot)
		if err != nil && !errors.Is(err, model.ErrInvalid) && !errors.Is(err, storage.ErrExists) { // an image has one that is no mark, or can have none
			return disk, err
		}
	}
	var n counter
	storage.Phase(ctx, model.PhaseSnapshot)
	if err := sendWithProgress(ctx, s, disk.Volume, f.Snapshot, lastSnapshot, &n); err != nil {
		n = -1 // the snapshot is gone, say
	}
	disk.Bytes = int64(n)
	return disk, nil
}

// again makes a copy under the old name, as it was at a snapshot. What is there already stays.
func again(ctx context.Context, s Storage, volume, kept, snapshot string) error {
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
	w = storage.CountedWriter(ctx, w)
	if e, ok := s.(storage.Estimator); ok {
		if total := e.Estimate(ctx, volume, from, to); total > 0 {
			storage.Expect(w, total)
		}
	}
	if err := s.SendSince(ctx, volume, from, to, w); err != nil {
		return err
	}
	storage.Expect(w, 0)
	return nil
}

// pipe has to read what from writes.
func pipe(from func(io.Writer) error, to func(io.Reader) error) error {
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := from(w)
		w.CloseWithError(err)
		sent <- err
	}()
	err := to(r)
	_ = r.CloseWithError(errors.Join(err, io.ErrClosedPipe)) // ends from if to wants no more
	if own := <-sent; own != nil && !errors.Is(own, io.ErrClosedPipe) {
		return own
	}
	return err
}

// counter counts what is written.
type counter int64

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}
