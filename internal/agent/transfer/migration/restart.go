package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strconv"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// defaultShutdownTimeout is Proxmox VE's for a restart migration.
const defaultShutdownTimeout = 180 * time.Second

// restart is the migration of a running container: it is shut down here and started on the target.
// core/migrate/DESIGN.md describes it.
type restart struct {
	*transfer
	container disks.Container
	saved     restartState
	// disks migrate with the container. Those whose Since is set continue from the replicas of job.
	disks []qemumigrate.Disk
	job   pveconf.Replication
	// inSync are the volumes of which the target has a synchronous replica.
	inSync []string
	down   time.Time // when the shutdown began
}

// migrateRestart copies a container's local volumes while it runs, shuts it down, and starts it on the target. After a
// failure before the change of ownership, the container runs here.
func (d *Source) migrateRestart(
	ctx context.Context, f state.Guest, c disks.Container, r api.MigrateRequest, settings migrate.Config,
	check CheckRequest,
	t *task.Task,
) error {
	bandwidth := pveconf.LowerLimit(settings.DiskBandwidth, d.Queue.shareMiB()<<20)
	m := &restart{
		transfer: d.newTransfer(f.ID, r.Target, bandwidth, t), container: c,
		saved: restartState{Target: r.Target, PID: c.PID(), Timeout: cmp.Or(r.ShutdownTimeout, defaultShutdownTimeout)},
	}
	var err error
	if m.inSync, err = d.Synchronous.Replicated(ctx, f.ID, r.Target); err != nil {
		return err
	}
	if err := d.saveRestart(f.ID, m.saved); err != nil {
		return err
	}
	if bandwidth > 0 {
		t.Logf("bandwidth limit: %s/s", units.FormatBytes(bandwidth))
	}
	began := time.Now()
	m.job, _ = d.replicasOn(f, r.Target, check.Disks)
	migrating, free, err := d.prepareReplicas(storage.WithBandwidth(ctx, bandwidth), f, nil, r.Target, check.Disks, t)
	defer free()
	if m.disks = migrating; err == nil {
		err = m.copyAhead(ctx, began)
	}
	if err == nil { // the copy may have taken hours
		err = cmp.Or(m.recheckTarget(ctx, check, settings.StallLimit), d.needQuorum(f.ID))
	}
	if err == nil {
		err = m.switchOver(ctx)
	}
	if err != nil {
		m.abort(ctx)
	}
	return m.finish(ctx, err)
}

// recheckTarget repeats the target's check. It waits up to limit for a target that is online but does not respond.
func (m *restart) recheckTarget(ctx context.Context, check CheckRequest, limit time.Duration) error {
	for end := time.Now().Add(limit); ; wait.Sleep(ctx, time.Second) {
		err := m.AskTarget(ctx, m.target, check)
		unresponsive := errors.Is(err, context.DeadlineExceeded) ||
			errors.Is(err, model.ErrUnavailable) && !IsRefusal(err, m.target, m.id)
		if !unresponsive || ctx.Err() != nil || m.checkOnline(m.target) != nil || time.Now().After(end) {
			return err
		}
	}
}

// finish starts the container on the node that owns it, and then deletes the other node's volumes.
func (m *restart) finish(ctx context.Context, failure error) error {
	node, err := m.resume(m.task.Stopping(), m.id, m.saved, m.task.Logf)
	if err == nil && m.saved.Down {
		m.task.Logf("downtime: %.1f s, from the shutdown request until the start on %s",
			time.Since(m.down).Seconds(), node)
	}
	m.cleanUp(ctx, failure)
	return errors.Join(failure, err)
}

func (m *restart) trackedDisks() []qemumigrate.Disk {
	return slices.DeleteFunc(slices.Clone(m.disks), func(x qemumigrate.Disk) bool {
		return x.Node == "" || x.Since != ""
	})
}

// copyAhead copies all that can be copied while the container runs, and repeats until a pass is short. The first sync
// of the replicas began at began.
func (m *restart) copyAhead(ctx context.Context, began time.Time) error {
	var unopened []qemumigrate.Disk
	for _, x := range m.disks {
		switch {
		case x.Since != "" || x.Node != "":
		case hasOpen(m.container, x.Volume):
			m.task.Logf("NOTE: %s has snapshots or is a subvolume, and is not replicated, so all of it is copied "+
				"during the downtime", x.Volume)
		default:
			unopened = append(unopened, x)
		}
	}
	if err := m.transferAll(ctx, unopened); err != nil {
		return err
	}
	if err := m.sendTracked(ctx, m.bandwidth, "while the container runs"); err != nil {
		return err
	}
	for pass := 1; pass < replication.MaxSyncs && time.Since(began) >= replication.ShortSync; pass++ {
		began = time.Now()
		if err := m.syncReplicas(storage.WithBandwidth(ctx, m.bandwidth)); err != nil {
			return err
		}
		if err := m.sendTracked(ctx, m.bandwidth, "while the container runs"); err != nil {
			return err
		}
	}
	return nil
}

// switchOver shuts the container down, sends the last changes without a bandwidth limit, and changes its owner.
func (m *restart) switchOver(ctx context.Context) error {
	if c := m.transfer.container(m.id); c == nil || c.PID() != m.saved.PID {
		return model.Errorf(model.ErrConflict,
			"CT %s stopped while its volumes were being copied, and stays on %s; migrate it again", m.id, m.Node)
	}
	m.Hooks.PreStop(ctx, m.id, m.task.Logf)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	next := m.saved
	next.Down = true
	if err := m.saveRestart(m.id, next); err != nil {
		return err
	}
	m.saved, m.down = next, time.Now()
	storage.Phase(ctx, string(migrate.PhaseSwitchover))
	m.task.Logf("shutting down CT %s; it is stopped after %s", m.id, m.saved.Timeout)
	if err := m.container.Halt(m.task.Stopping(), m.saved.Timeout); err != nil { // a shutdown cannot be cancelled
		return err
	}
	m.task.Logf("CT %s is down after %.1f s", m.id, time.Since(m.down).Seconds())
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := m.sendTracked(ctx, 0, "after the shutdown"); err != nil {
		return err
	}
	if err := m.container.End(m.task.Stopping()); err != nil {
		return err
	}
	if now, err := m.Synchronous.AwaitStopped(ctx, m.id, m.target); err != nil {
		return err
	} else if !slices.Equal(now, m.inSync) {
		return model.Errorf(model.ErrConflict, "the replication job of CT %s was changed; migrate it again", m.id)
	}
	m.job.Rate = 0
	if err := m.syncReplicas(ctx); err != nil {
		return err
	}
	if slices.ContainsFunc(m.disks, func(x qemumigrate.Disk) bool { return x.Since != "" }) {
		if err := m.Replication.BeginMigration(ctx, m.job); err != nil {
			return err
		}
	}
	return m.commit(ctx, m.disks)
}

// syncReplicas brings the target's replicas up to date, if the container continues from any.
func (m *restart) syncReplicas(ctx context.Context) error {
	isReplicated := func(x qemumigrate.Disk) bool { return x.Since != "" }
	i := slices.IndexFunc(m.disks, isReplicated)
	if i < 0 {
		return nil
	}
	// a sync covers all volumes of the job
	synced, err := m.syncForMigration(ctx, m.job, nil, m.disks[i:i+1], m.task.Logf)
	if err != nil {
		return fmt.Errorf("update the replicas on node %s: %w", m.target, err)
	}
	for i, x := range m.disks {
		if isReplicated(x) {
			m.disks[i].Since = synced[0].Since
		}
	}
	return nil
}

// sendTracked makes one pass over the tracked volumes. when is for the log.
func (m *restart) sendTracked(ctx context.Context, bandwidth int64, when string) error {
	for _, x := range m.trackedDisks() {
		if err := m.writeIntent(ctx); err != nil {
			return err
		}
		tracker := m.container.Copier(x.Node)
		send, into := tracker.SendChanges, m.volumes[x.Volume]
		if into == "" {
			send = tracker.SendAll
			m.task.Logf("copying %s to storage %s on %s", x.Volume, x.Storage, m.target)
		}
		q := url.Values{
			"vmid": {m.id.String()}, "storage": {x.Storage}, "format": {x.Format}, "volume": {into},
			"used": {strconv.FormatInt(x.Used, 10)},
		}
		timeout, err := m.streamTimeout(x.Storage)
		if err != nil {
			return err
		}
		storage.Phase(ctx, model.PhaseCopy)
		var sent int64
		into, err = m.Peers.Stream[string](ctx, m.target, changesPath, q, x.Volume, timeout,
			func(w io.Writer) (err error) {
				sent, err = send(ctx, storage.ProgressWriter(ctx, storage.RateLimited(ctx, w, bandwidth)))
				return err
			})
		if err != nil {
			return fmt.Errorf("copy %s: %w", x.Volume, cmp.Or(context.Cause(ctx), err))
		}
		m.volumes[x.Volume] = into
		m.task.Logf("%s: copied %s %s", x.Volume, units.FormatBytes(sent), when)
	}
	return nil
}
