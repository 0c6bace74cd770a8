package demo

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/lab"
	probeguest "sauh.dev/sauh/internal/lab/guest"
	"sauh.dev/sauh/internal/lab/report"
)

const (
	// guestDisk is the disk that goes from storage to storage.
	guestDisk = "virtio0"
	// cloneID of the guest that is cloned and removed again.
	cloneID model.VMID = 110
	// storageMoves is to the other node and back.
	storageMoves = 2
)

// StoragesOptions say which storages to compare.
type StoragesOptions struct {
	Options
	// Only names them; none is all. See [StorageNames].
	Only []string
}

// StorageNames are what StoragesOptions.Only may name.
func StorageNames() []string {
	var names []string
	for _, b := range backends() {
		names = append(names, b.name)
	}
	return names
}

// comparison is one run.
type comparison struct {
	*demo
	home, away string // the nodes between which the guest moves
	server     string // the node that serves NFS
	result     report.Comparison
}

// CompareStorages has one guest do the same work on each storage of a machine room, and writes summary.json and report.html. It needs root.
// What went wrong is in the result's Failures; an error means that there is none, or no report.
func CompareStorages(ctx context.Context, o StoragesOptions) (r report.Comparison, err error) {
	for _, name := range o.Only {
		if !slices.Contains(StorageNames(), name) {
			return r, model.Invalidf("only", "unknown storage %q: use %s", name, strings.Join(StorageNames(), ", "))
		}
	}
	if err := o.complete(); err != nil {
		return r, err
	}
	d := newDemo(o.Options)
	c := &comparison{demo: d}
	err = d.play(ctx, c.story(o.Only), func() error {
		c.result.Begin, c.result.Length, c.result.Host, c.result.Failures = d.run.Begin, d.run.Length, d.run.Host, d.run.Failures
		return c.write()
	})
	return c.result, err
}

func (c *comparison) story(only []string) []step {
	steps := []step{
		{"build the probe guest image", c.buildImage, true},
		{"start a three-node lab", c.bringUp, true},
		{"create a cluster on n1 and join n2 and n3 with a join key", c.formCluster, true},
		{"add the shared storage nas, which holds the guest between measurements", c.addStorage, true},
		{"create and start guest 100", c.startGuest, true},
	}
	for _, b := range backends() {
		if len(only) == 0 || slices.Contains(only, b.name) {
			steps = append(steps, step{"measure " + b.title, func(ctx context.Context) error { return c.measure(ctx, b) }, false})
		}
	}
	return steps
}

func (c *comparison) startGuest(ctx context.Context) error {
	roles, err := c.cast(ctx)
	if err != nil {
		return err
	}
	c.home, c.away = roles.home, roles.away
	if err := c.createGuest(ctx, c.moving, c.home); err != nil {
		return err
	}
	if err := c.startEcho(c.moving); err != nil {
		return err
	}
	return c.moving.awaitAnswer(ctx, bootLimit)
}

// measure measures one storage. Figures that were measured before something failed stay.
func (c *comparison) measure(ctx context.Context, b backend) error {
	s := report.Storage{Name: b.title, Type: b.kind, GoodFor: b.goodFor, Missing: b.missing, Load: report.LoadAverage(), Figures: map[string]float64{}, Words: b.words}
	err := b.measure(c, ctx, b, s.Figures)
	c.result.Storages = append(c.result.Storages, s)
	return err
}

// bySauh sets a storage up, brings the guest's disk there and has it work; then it takes the power of a node where guests survive that, and the disk back if more follows.
func (c *comparison) bySauh(ctx context.Context, b backend, figures map[string]float64) error {
	if err := b.prepare(c, ctx); err != nil {
		return fmt.Errorf("set up %s: %w", b.title, err)
	}
	if err := c.bringHome(ctx); err != nil {
		return err
	}
	if err := c.moveDisk(ctx, c.moving, b.storage, b.format); err != nil {
		return err
	}
	if err := c.useDisk(ctx, c.moving, b, figures); err != nil {
		return err
	}
	if err := c.copyDisk(ctx, figures); err != nil {
		return err
	}
	if err := c.moveGuest(ctx, c.moving, c.moveBySauh, figures); err != nil {
		return err
	}
	if b.survives {
		if err := c.loseNode(ctx, b, figures); err != nil || b.last {
			return err
		}
	}
	return c.moveDisk(ctx, c.moving, storageName, "raw")
}

// bringHome matters only after a move that failed.
func (c *comparison) bringHome(ctx context.Context) error {
	at, err := c.machines.where(ctx, c.home, c.moving.id)
	if err == nil && at != c.home {
		_, err = c.migrate(ctx, c.moving, at, c.home)
	}
	return err
}

// moveDisk goes by the node that has the guest, which may be the other one after a move that failed.
func (c *comparison) moveDisk(ctx context.Context, g *guest, storage, format string) error {
	at, err := c.machines.where(ctx, c.run.Nodes[0], g.id)
	if err != nil {
		return err
	}
	_, err = c.timed(ctx, at, func(on *client.Client) (string, error) {
		return on.MoveDisk(ctx, at, g.id, api.MoveDiskRequest{Disk: guestDisk, Storage: storage, Format: format, Delete: true})
	})
	if err != nil {
		return fmt.Errorf("move the disk of %s to %s: %w", g.name(), storage, err)
	}
	return nil
}

// timed runs a task of a node to its end.
func (c *comparison) timed(ctx context.Context, node string, begin func(*client.Client) (upid string, err error)) (seconds float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, taskLimit)
	defer cancel()
	on, since := c.machines.on(node), time.Now()
	upid, err := begin(on)
	if err == nil {
		err = on.WaitTask(ctx, upid, nil, nil)
	}
	return time.Since(since).Seconds(), err
}

// useDisk has a guest measure its disk, and looks what that costs the nodes, the copy of what it wrote included.
func (c *comparison) useDisk(ctx context.Context, g *guest, b backend, figures map[string]float64) error {
	if b.replicated {
		if err := c.beginCopies(ctx, g, c.home, c.away, "daily"); err != nil {
			return err
		}
	}
	before, err := c.usage(ctx, b.daemons)
	if err != nil {
		return err
	}
	s, err := c.diskSpeed(ctx, g)
	if err != nil {
		return err
	}
	if b.replicated {
		if figures["copy_s"], err = c.copyAgain(ctx, g); err != nil {
			return err
		}
	}
	after, err := c.usage(ctx, b.daemons)
	if err != nil {
		return err
	}
	figures["sync_write_ms"], figures["sync_write_p99_ms"], figures["random_read_ms"] = s.SyncWriteMS, s.SyncWriteP99MS, s.RandomReadMS
	figures["write_mib_per_s"], figures["read_mib_per_s"] = s.WriteMiBPS, s.ReadMiBPS
	figures["network_mib"] = float64(after.sent-before.sent) / (1 << 20)
	figures["cpu_s"] = (after.cpu - before.cpu).Seconds()
	figures["memory_mib"] = float64(after.memory >> 20)
	c.tell("4 KiB write + fsync %.1f ms, write %.0f MiB/s, read %.0f MiB/s", s.SyncWriteMS, s.WriteMiBPS, s.ReadMiBPS)
	return nil
}

// diskSpeed asks the guest, from the room.
func (c *comparison) diskSpeed(ctx context.Context, g *guest) (s probeguest.DiskSpeed, err error) {
	text, err := c.output(ctx, lab.RoomName, "sauh", "lab", "probe", "disk", "--target", g.address())
	if err != nil {
		return s, err
	}
	if err := json.Unmarshal(text, &s); err != nil {
		return s, fmt.Errorf("read the disk benchmark result of %s: %w", g.name(), err)
	}
	return s, nil
}

// copies is the name of the job that copies a guest's disk.
func copies(g *guest) string { return g.id.String() + "-0" }

// beginCopies waits for the first copy, of the whole disk.
func (c *comparison) beginCopies(ctx context.Context, g *guest, from, to, schedule string) error {
	on := c.machines.on(from)
	if err := on.AddReplication(ctx, copies(g), map[string]string{"target": to, "schedule": schedule}); err != nil {
		return fmt.Errorf("replicate the disk of %s to %s: %w", g.name(), to, err)
	}
	err := await(ctx, "the initial sync of the disk", taskLimit, 200*time.Millisecond, func(ctx context.Context) error {
		all, err := on.Replications(ctx)
		if err == nil && (len(all) != 1 || all[0].State.Sync == 0) {
			err = fmt.Errorf("%+v", all)
		}
		return err
	})
	if err == nil {
		c.tell("%s has an initial replica of the disk of %s", to, g.name())
	}
	return err
}

// copyAgain sends what the guest has written since, and then ends the copies: what comes next is the guest's own.
func (c *comparison) copyAgain(ctx context.Context, g *guest) (seconds float64, err error) {
	seconds, err = c.timed(ctx, c.home, func(on *client.Client) (string, error) { return on.RunReplication(ctx, c.home, copies(g)) })
	if err != nil {
		return 0, fmt.Errorf("sync the guest's writes: %w", err)
	}
	return seconds, c.endCopies(ctx, g)
}

func (c *comparison) endCopies(ctx context.Context, g *guest) error {
	on := c.machines.on(c.home)
	if err := on.RemoveReplication(ctx, copies(g), false, false); err != nil {
		return fmt.Errorf("remove the replication job of %s: %w", g.name(), err)
	}
	return await(ctx, "the removal of the replication job", taskLimit, 200*time.Millisecond, func(ctx context.Context) error {
		all, err := on.Replications(ctx)
		if err == nil && len(all) > 0 {
			err = fmt.Errorf("%+v", all)
		}
		return err
	})
}

// copyDisk makes a snapshot and a clone of it, and removes both.
func (c *comparison) copyDisk(ctx context.Context, figures map[string]float64) error {
	const snapshot = "compared"
	id := c.moving.id
	for _, t := range []struct {
		what, key string
		begin     func(*client.Client) (string, error)
	}{
		{"create a snapshot", "snapshot_s", func(on *client.Client) (string, error) {
			return on.CreateSnapshot(ctx, c.home, id, api.SnapshotRequest{Name: snapshot})
		}},
		{"clone the guest", "clone_s", func(on *client.Client) (string, error) {
			return on.CloneGuest(ctx, c.home, id, api.CloneRequest{NewID: cloneID, Snapshot: snapshot})
		}},
		{"remove the clone", "", func(on *client.Client) (string, error) { return on.DestroyGuest(ctx, c.home, cloneID, false, false) }},
		{"remove the snapshot", "", func(on *client.Client) (string, error) { return on.DeleteSnapshot(ctx, c.home, id, snapshot, false) }},
	} {
		took, err := c.timed(ctx, c.home, t.begin)
		if err != nil {
			return fmt.Errorf("%s: %w", t.what, err)
		}
		if t.key != "" {
			figures[t.key] = took
		}
	}
	return nil
}

// moveGuest goes to the other node and back; the worse of the two counts.
func (c *comparison) moveGuest(ctx context.Context, g *guest, do mover, figures map[string]float64) error {
	at, to := c.home, c.away
	for range storageMoves {
		m, err := c.measureMove(ctx, g, at, to, do)
		if err != nil {
			return err
		}
		c.tell("%s → %s: %s", at, to, sayMove(m))
		figures["move_gap_ms"] = max(figures["move_gap_ms"], float64(m.Gap.Milliseconds()))
		figures["move_s"] = max(figures["move_s"], m.Total().Seconds())
		at, to = to, at
	}
	return nil
}

// loseNode cuts the power of a node whose guest has its disk on the storage, and looks when the guest answers elsewhere, and what it has lost.
func (c *comparison) loseNode(ctx context.Context, b backend, figures map[string]float64) error {
	roles, err := c.cast(ctx)
	if err != nil {
		return err
	}
	if at, err := c.machines.where(ctx, roles.home, c.moving.id); err != nil {
		return err
	} else if at == roles.worker { // the roles have moved, and guest 100 is not concerned
		if _, err := c.migrate(ctx, c.moving, at, roles.home); err != nil {
			return err
		}
	}
	if roles.worker == c.server {
		return fmt.Errorf("cannot cut the power of %s because it serves NFS: the store leader has changed; run the benchmark again", c.server)
	}
	if err := c.protect(ctx, roles, b); err != nil {
		return err
	}
	err = c.failNode(ctx, kindWorker, roles.worker)
	if n := len(c.run.Failovers); n > 0 && c.run.Failovers[n-1].Answered > 0 {
		f := c.run.Failovers[n-1]
		figures["failover_s"] = (f.Answered - f.Cut).Seconds()
	}
	if n := len(c.run.Ledger); n > 0 && c.run.Ledger[n-1].Err == "" {
		l := c.run.Ledger[n-1]
		figures["lost"] = float64(l.Lost + l.Wrong)
		c.tell("%d acknowledged records, %d lost or wrong", l.Acknowledged, l.Lost+l.Wrong)
	}
	err = errors.Join(err, c.failing.ledger.stop()) // what is measured next has the room for itself
	if !b.replicated {
		return err
	}
	c.failing.ledger.forget()
	if err = errors.Join(err, c.startPool(ctx, roles.worker)); err != nil {
		return err
	}
	return c.endCopies(ctx, c.failing)
}

const (
	// ledgerFills before the power cut.
	ledgerFills = 5 * time.Second
	// copiesFill instead where the disk is copied: the cut comes in the middle between two copies.
	copiesFill = 15 * time.Second
	// copiesEvery is the schedule then.
	copiesEvery = "every 10s"
)

// protect has guest 101 write on the worker, with its disk on the storage. It is there already where another storage has lost a node before.
func (c *comparison) protect(ctx context.Context, roles cast, b backend) error {
	g, node := c.failing, roles.worker
	first := g.echo == nil
	if first {
		if err := c.startFailing(ctx, g, node); err != nil {
			return err
		}
	} else if at, err := c.machines.where(ctx, c.run.Nodes[0], g.id); err != nil {
		return err
	} else if at != node {
		if _, err := c.migrate(ctx, g, at, node); err != nil {
			return fmt.Errorf("migrate %s to %s: %w", g.name(), node, err)
		}
		c.place(g, node, c.clock.now())
	}
	if err := c.moveDisk(ctx, g, b.storage, b.format); err != nil {
		return err
	}
	g.copied = b.replicated
	if g.copied { // without a copy HA does not take a guest whose disk only its node has
		if err := c.beginCopies(ctx, g, node, roles.home, copiesEvery); err != nil {
			return err
		}
	}
	if first { // afterwards: HA has a guest for itself while it begins to protect it
		if err := c.machines.on(node).HAAdd(ctx, api.HAResource{SID: g.id.SID(), State: "started"}); err != nil {
			return fmt.Errorf("add %s to HA: %w", g.name(), err)
		}
	}
	if err := c.awaitProtected(ctx, g); err != nil {
		return err
	}
	fills := ledgerFills
	if g.copied {
		fills = copiesFill
	}
	return errors.Join(c.startLedger(g), rest(ctx, fills))
}

func (c *comparison) startFailing(ctx context.Context, g *guest, node string) error {
	if err := c.createGuest(ctx, g, node); err != nil {
		return err
	}
	if err := c.startEcho(g); err != nil {
		return err
	}
	return g.awaitAnswer(ctx, bootLimit)
}

func (c *comparison) write() error {
	page, err := c.result.HTML()
	if err != nil {
		return err
	}
	data, err := json.MarshalIndent(c.result, "", "  ")
	if err != nil {
		return err
	}
	if err := errors.Join(os.WriteFile(c.summaryPath(), data, 0o644), os.WriteFile(c.reportPath(), page, 0o644)); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	c.tell("report %s", c.reportPath())
	return nil
}
