package migration

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// This file handles the migration of a guest to a node that has replicas of its disks. The guest continues on those,
// and its old volumes become the replicas. See agent/protocol/snapsync/DESIGN.md.

// prepareReplicas updates the replicas that target has of a guest's disks, and returns the disks with the snapshot that
// it has of each. p is the guest's process or nil. No other sync touches the replicas until free is called, which the
// caller must do also after an error. Disks without a usable replica are sent in full, unless that loses snapshots.
func (d *Source) prepareReplicas(
	ctx context.Context, f state.Guest, p *qemuvm.VM, target string, disks []qemumigrate.Disk, t *task.Task,
) (prepared []qemumigrate.Disk, free func(), err error) {
	free = func() {}
	if p != nil { // a snapshot may have been taken before the guest was locked
		if err := d.checkSnapshots(f, target, disks); err != nil {
			return nil, free, err
		}
	}
	job, replicated := d.replicasOn(f, target, disks)
	if job.ID != "" {
		d.explainFullCopies(job, disks, replicated, t.Logf)
	}
	if len(replicated) == 0 {
		return disks, free, nil
	}
	storage.Phase(ctx, model.PhaseReplicate)
	unclaim, err := d.Replication.AwaitClaim(ctx, job)
	if err == nil {
		free = unclaim
		prepared, err = d.syncForMigration(ctx, job, p, replicated, t.Logf)
	}
	if err == nil && (p != nil || d.container(f.ID) == nil) { // a running container is synced again
		err = d.Replication.BeginMigration(ctx, job)
	}
	if err == nil && p != nil {
		d.prepareReverseSync(job, prepared)
	}
	if err == nil {
		others := slices.DeleteFunc(slices.Clone(disks), func(x qemumigrate.Disk) bool {
			return slices.Contains(replicated, x)
		})
		return append(prepared, others...), free, nil
	}
	if p != nil {
		stopTrackingWrites(ctx, p, replicated, t.Logf)
		if len(withSnapshots(f.Config, disks)) > 0 {
			return nil, free, fmt.Errorf("replicate the snapshots of guest %s to node %s: %w", f.ID, target, err)
		}
	}
	if ctx.Err() != nil {
		return nil, free, context.Cause(ctx)
	}
	if errors.Is(err, model.ErrUnavailable) || errors.Is(err, model.ErrBusy) || errors.Is(err, model.ErrNoQuorum) {
		return nil, free, fmt.Errorf("update the replicas on node %s: %w; retry, or disable job %s to copy the disks "+
			"in full", target, err, job.ID)
	}
	t.Logf("WARN: cannot use the replicas on node %s, sending the disks in full: %v", target, err)
	return disks, free, nil
}

// explainFullCopies logs why disks do not continue from the replicas of job.
func (d *Source) explainFullCopies(
	job pveconf.Replication, disks, replicated []qemumigrate.Disk, logf func(string, ...any),
) {
	for _, x := range disks {
		if !x.ReadOnly && !x.TPMState && !slices.Contains(replicated, x) {
			why := cmp.Or(d.Replication.WhyNoReplica(job, x),
				"it has snapshots, and "+d.Replication.WhyNoSnapshots(x.Volume))
			logf("NOTE: %s is copied in full despite replication job %s: %s", x.Volume, job.ID, why)
		}
	}
}

// prepareReverseSync makes the first sync after a live migration incremental on storages that do not track changes. The
// volumes here become replicas as they are at the switchover, and the target's QEMU records the writes from then on.
func (d *Source) prepareReverseSync(job pveconf.Replication, disks []qemumigrate.Disk) {
	snapshot := snapsync.SnapshotAt(job.ID, time.Now().Add(time.Millisecond)) // not the name of the last sync
	for i, x := range disks {
		drv, _ := d.Storages.Driver(x.Storage) // cannot fail, because the storage has just been synced
		if _, ok := drv.(retirer); ok {
			disks[i].Final = storage.Mark{Snapshot: snapshot, ID: rand.Text()}
			disks[i].Track = dirty.MarkBitmap(disks[i].Final)
		}
	}
}

// recordFinalMarks passes the marks that prepareReverseSync has chosen to [Leftovers], once the guest has left.
func (d *Source) recordFinalMarks(disks []qemumigrate.Disk) {
	for _, x := range disks {
		if x.Track != "" {
			d.Leftovers.setFinalMark(leftoverEntry(x), x.Final)
		}
	}
}

// replicasOn returns the job to target and the disks that can continue from its replicas, with all their snapshots.
func (d *Source) replicasOn(
	f state.Guest, target string, disks []qemumigrate.Disk,
) (pveconf.Replication, []qemumigrate.Disk) {
	job, replicated := d.Replication.JobFor(f, target, disks)
	kept := f.Config.KeptVolumes()
	return job, slices.DeleteFunc(replicated, func(x qemumigrate.Disk) bool {
		return slices.Contains(kept, x.Volume) && d.Replication.WhyNoSnapshots(x.Volume) != ""
	})
}

// stopTrackingWrites undoes trackWrites for a guest that stays on this node.
func stopTrackingWrites(ctx context.Context, p *qemuvm.VM, disks []qemumigrate.Disk, logf func(string, ...any)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storages.Timeout)
	defer cancel()
	conn, err := p.Process.QMP(ctx)
	if err == nil {
		err = qemumigrate.StopTrackingWrites(ctx, migratingVM{VM: p, conn: conn}, disks)
	}
	if err != nil {
		logf("WARN: cannot stop dirty block tracking in QEMU: %v", err)
	}
}

// leftoverEntry returns a volume's entry in [Leftovers]. A replicated volume is recorded as "VOLUME@SNAPSHOT", and
// becomes a replica at that snapshot if its guest ends up on the other node.
func leftoverEntry(x qemumigrate.Disk) string {
	if x.TPMState {
		return x.Volume + "@" + tagTPMState
	}
	if x.Since == "" {
		return x.Volume
	}
	return x.Volume + "@" + x.Since
}

// tagTPMState marks the entry of a TPM state, which may be on a shared storage. It is not a valid snapshot name.
const tagTPMState = "!tpm"

// adoptReplica promotes a local replica to a disk of an incoming guest.
func (a *Target) adoptReplica(ctx context.Context, id model.VMID, x qemumigrate.Disk) (string, error) {
	defer a.Leftovers.beginReceive(id)()
	free, err := a.Replicas.Claim(ctx, id)
	if err != nil {
		return "", err
	}
	defer free()
	if err := a.Keeper.CheckAt(ctx, x.Volume, x.Since); err != nil {
		return "", err
	}
	if err := a.Leftovers.add(id, leftoverEntry(x)); err != nil {
		return "", err
	}
	if err := a.Keeper.Promote(ctx, x.Volume); err != nil {
		return "", err
	}
	// Add the volume's identity only now, because promoting an image can replace its file.
	return x.Volume, a.Leftovers.replace(id, leftoverEntry(x), a.Leftovers.entryOf(ctx, x))
}

// adoptRequest asks a target to promote a replica for a stopped guest.
type adoptRequest struct {
	VMID model.VMID       `json:"vmid"`
	Disk qemumigrate.Disk `json:"disk"`
}

const adoptPath = "migrate/copy"

// adopt serves the request of Source.transferVolume.
func (a *Target) adopt(ctx context.Context, peer string, r adoptRequest) (string, error) {
	if err := a.checkMigrationFrom(ctx, peer, r.VMID); err != nil {
		return "", err
	}
	return a.adoptReplica(ctx, r.VMID, r.Disk)
}

// checkMigrationFrom returns an error unless a migration record says that peer is migrating a guest to this node.
func (a *Target) checkMigrationFrom(ctx context.Context, peer string, id model.VMID) error {
	kv, err := a.Store.Get(ctx, model.IntentPrefix+id.String(), store.Linearizable)
	var in model.Intent
	if err == nil {
		err = json.Unmarshal(kv.Value, &in)
	}
	if err != nil || in.Source != peer || in.Target != a.Node {
		return model.Errorf(model.ErrConflict, "guest %s is not being migrated to this node", id)
	}
	return nil
}

// transferVolume sends a volume that no process has open to the target, or has the target promote its replica. It
// returns the volume's ID there.
func (d *Source) transferVolume(
	ctx context.Context, id model.VMID, target string, x qemumigrate.Disk, bandwidth int64, t *task.Task,
) (string, error) {
	if x.Since == "" {
		t.Logf("copying %s to storage %s on %s", x.Volume, x.Storage, target)
		return d.send(ctx, id, target, x, bandwidth)
	}
	t.Logf("%s replaces its replica on %s", x.Volume, target)
	ctx, cancel := context.WithTimeout(ctx, replication.ReplicaTimeout)
	defer cancel()
	return d.Peers.Call[string](ctx, target, adoptPath, adoptRequest{id, x})
}

func trackWrites(ctx context.Context, p *qemuvm.VM, disks []qemumigrate.Disk) error {
	conn, err := p.Process.QMP(ctx)
	if err != nil {
		return err
	}
	return qemumigrate.TrackWrites(ctx, migratingVM{VM: p, conn: conn}, disks)
}

// syncForMigration syncs the replicas. The caller holds the guest's lock and has claimed it.
func (d *Source) syncForMigration(
	ctx context.Context, job pveconf.Replication, p *qemuvm.VM, disks []qemumigrate.Disk, logf func(string, ...any),
) ([]qemumigrate.Disk, error) {
	disks = slices.Clone(disks)
	if limit := storage.Bandwidth(ctx); limit > 0 {
		job.Rate = float64(pveconf.LowerLimit(int64(job.Rate*1e6), limit)) / 1e6
	}
	if p != nil {
		if err := trackWrites(ctx, p, disks); err != nil {
			return nil, err
		}
	}
	at, err := d.Replication.Sync(ctx, job, true, logf)
	if err != nil {
		return nil, err
	}
	for i := range disks {
		disks[i].Since = snapsync.SnapshotAt(job.ID, at)
	}
	return disks, nil
}
