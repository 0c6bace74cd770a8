// Package replicate keeps copies of guests' disks on other nodes: what a job does in a cycle, when the next one is due, and what the target does.
//
// It does not know how nodes speak to one another, and not how a guest's disks are kept at one moment. Invariants: the target has each disk as it
// was at a moment, whatever breaks off when; both sides keep the newest snapshot that they have in common; what belongs together is told by the snapshots' ids,
// never by names; nothing is deleted on a target that is no replica.
//
// Start reading with [Cycle.Run].
package replicate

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

// Storage is what a storage must be able to do for its volumes to be replicated.
type Storage interface {
	storage.Driver
	storage.Snapshotter
	storage.Replicator
}

// Near is the guest's node.
type Near interface {
	// Storage returns model.ErrInvalid for a volume that cannot be replicated.
	Storage(volume string) (Storage, error)
	// Snapshot keeps volumes of a guest as they are at one moment. model.ErrBusy if something else is being done with the guest.
	Snapshot(ctx context.Context, id model.VMID, volumes []string, name string) error
}

// Far is the target. See [Keeper], which does it there.
type Far interface {
	// Lineages are those that Keeper.Begun returns.
	Lineages(ctx context.Context, id model.VMID, volumes []string) (map[string]storage.Lineage, error)
	// Take has the target receive what send writes. whole says that it is all of a volume.
	Take(ctx context.Context, id model.VMID, volume string, whole bool, send func(io.Writer) error) error
	Tidy(ctx context.Context, id model.VMID, keep Keep) error
}

// Cycle brings a target up to date.
type Cycle struct {
	Job     string // its id
	Guest   model.VMID
	Volumes []string
	Near    Near
	Far     Far
	Rate    int64 // bytes a second at most, 0 for no limit
	Now     func() time.Time
	Logf    func(format string, args ...any)
}

// Prefix is how the names of a job's snapshots begin.
func Prefix(job string) string { return "rep_" + job + "_" }

var made = regexp.MustCompile(`^rep_[0-9]+-[0-9]+_[0-9]+$`)

// SnapshotAt is the name of a job's snapshot of the moment that [Cycle.Run] has returned.
func SnapshotAt(job string, at time.Time) string {
	return Prefix(job) + strconv.FormatInt(at.UnixMilli(), 10)
}

// Made reports whether a snapshot of that name is a job's, so that it may go when it is in the way: the next cycle then sends all.
func Made(snapshot string) bool { return made.MatchString(snapshot) }

// Run returns the moment that the target has afterwards. Everything that it leaves when it breaks off is used or removed by the next one.
func (c Cycle) Run(ctx context.Context) (at time.Time, err error) {
	there, err := c.finish(ctx)
	if err != nil {
		return at, err
	}
	since, err := c.compare(ctx, there)
	if err != nil {
		return at, err
	}
	at = c.Now()
	name := SnapshotAt(c.Job, at)
	if err := c.Near.Snapshot(ctx, c.Guest, c.Volumes, name); err != nil {
		return at, err
	}
	for _, v := range wholeLast(c.Volumes, since) {
		if err := c.send(ctx, v, since[v], name); err != nil {
			return at, fmt.Errorf("%s: %w", v, err)
		}
	}
	keep := Keep{Job: c.Job, Snapshot: name, Volumes: c.Volumes}
	if err := errors.Join(c.Far.Tidy(ctx, c.Guest, keep), c.tidy(ctx, func(string) string { return name })); err != nil {
		c.Logf("NOTE: cannot delete old snapshots until the next sync: %v", err)
	}
	c.bookmark(ctx, name)
	return at, nil
}

// finish sends the rest of what was on its way when an earlier cycle broke off, and returns what the target has then.
func (c Cycle) finish(ctx context.Context) (there map[string]storage.Lineage, err error) {
	there, err = c.Far.Lineages(ctx, c.Guest, c.Volumes)
	if err != nil {
		return nil, err
	}
	finished := false
	for _, v := range c.Volumes {
		part := there[v].Part
		if part == "" {
			continue
		}
		s, err := c.Near.Storage(v)
		if err != nil {
			return nil, err
		}
		r, ok := s.(storage.Resumer)
		if !ok {
			continue
		}
		c.Logf("%s: resuming interrupted transfer", v)
		err = c.Far.Take(ctx, c.Guest, v, false, func(w io.Writer) error { return r.SendRest(ctx, v, part, storage.Paced(ctx, w, c.Rate)) })
		if errors.Is(err, storage.ErrNotFound) {
			c.Logf("%s: the snapshot of the interrupted transfer no longer exists, restarting the transfer: %v", v, err)
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", v, err)
		}
		finished = true
	}
	if !finished {
		return there, nil
	}
	return c.Far.Lineages(ctx, c.Guest, c.Volumes)
}

// bookmark notes what the target has, so that changes can be sent since then also if somebody deletes the snapshot here.
func (c Cycle) bookmark(ctx context.Context, snapshot string) {
	for _, v := range c.Volumes {
		s, err := c.Near.Storage(v)
		if b, ok := s.(storage.Bookmarker); ok && err == nil {
			err = b.Bookmark(ctx, v, snapshot, strings.TrimSuffix(Prefix(c.Job), "_"))
		}
		if err != nil {
			c.Logf("WARN: %s: cannot create a bookmark of %s: %v", v, snapshot, err)
		}
	}
}

// compare finds the snapshot of each volume that the target has as its newest, and removes others that earlier cycles left.
func (c Cycle) compare(ctx context.Context, there map[string]storage.Lineage) (since map[string]string, err error) {
	since = map[string]string{}
	for _, v := range c.Volumes {
		s, err := c.Near.Storage(v)
		if err != nil {
			return nil, err
		}
		here, err := s.Lineage(ctx, v)
		if err != nil {
			return nil, err
		}
		if l, ok := there[v]; ok && !l.Replica { // before anything is removed that the two may have in common
			return nil, noCopy(v)
		}
		since[v] = common(here, there[v])
	}
	if err := c.tidy(ctx, func(v string) string { return since[v] }); err != nil {
		c.Logf("NOTE: cannot delete the snapshot of an earlier sync until the next sync: %v", err)
	}
	return since, nil
}

func noCopy(volume string) error {
	return model.Errorf(model.ErrConflict, "volume %s exists on the target and is not a replica; delete it there if no guest needs it", volume)
}

// common is the snapshot here that a replica has as its newest, or a bookmark of it, "" for none.
func common(here, there storage.Lineage) string {
	last := lastMade(there.Marks)
	if !there.Replica || last < 0 {
		return ""
	}
	newest := there.Marks[last].ID
	for _, m := range slices.Concat(here.Marks, here.Bookmarks) {
		if m.ID != "" && m.ID == newest {
			return m.Snapshot
		}
	}
	return ""
}

// lastMade is where the newest snapshot of a job is, -1 if there is none. Later ones on a replica are of programs that make them of all that there is, and have nothing of their own.
func lastMade(marks []storage.Mark) int {
	for i, m := range slices.Backward(marks) {
		if Made(m.Snapshot) {
			return i
		}
	}
	return -1
}

// wholeLast is the order in which volumes are sent. A replica that gets changes has the moment before them as well, and one that is replaced may have the new one alone: so
// as long as that is on its way there is a moment of which the target has all disks.
func wholeLast(volumes []string, since map[string]string) []string {
	var changed, whole []string
	for _, v := range volumes {
		if since[v] == "" {
			whole = append(whole, v)
		} else {
			changed = append(changed, v)
		}
	}
	return append(changed, whole...)
}

func (c Cycle) send(ctx context.Context, volume, since, until string) error {
	s, err := c.Near.Storage(volume)
	if err != nil {
		return err
	}
	if since == "" {
		c.Logf("%s: full sync", volume)
	} else {
		c.Logf("%s: incremental sync since %s", volume, since)
	}
	return c.Far.Take(ctx, c.Guest, volume, since == "", func(w io.Writer) error {
		return s.SendSince(ctx, volume, since, until, storage.Paced(ctx, w, c.Rate))
	})
}

// tidy removes the job's snapshots here but the one of each volume that keep names.
func (c Cycle) tidy(ctx context.Context, keep func(volume string) string) error {
	var errs []error
	for _, v := range c.Volumes {
		s, err := c.Near.Storage(v)
		if err == nil {
			err = dropSnapshots(ctx, s, v, func(name string) bool { return name != keep(v) && strings.HasPrefix(name, Prefix(c.Job)) })
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// Forget removes all snapshots of the job here.
func (c Cycle) Forget(ctx context.Context) error {
	return c.tidy(ctx, func(string) string { return "" })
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
		}
	}
	return errors.Join(errs...)
}
