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

	"sauh.dev/sauh/internal/agent/cluster/peer"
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

// A guest that moves to a node which has copies of its disks goes on with these; what it leaves behind becomes the copies. agent/protocol/snapsync/DESIGN.md says how.

// bringCopies updates the replicas that target has of a guest's disks, and returns the disks with the snapshot that it
// has of each. p is the guest's process or nil. No other sync touches the replicas until free is called, which the
// caller must do also after an error. Disks without a usable replica are sent in full, unless that loses snapshots.
func (d *Source) bringCopies(
	ctx context.Context, f state.Guest, p *qemuvm.VM, target string, disks []qemumigrate.Disk, t *task.Task,
) (with []qemumigrate.Disk, free func(), err error) {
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
		with, err = d.bring(ctx, job, p, replicated, t.Logf)
	}
	if err == nil && (p != nil || d.container(f.ID) == nil) { // a running container is synced again
		err = d.Replication.BeginMigration(ctx, job)
	}
	if err == nil && p != nil {
		d.track(job, with)
	}
	if err == nil {
		others := slices.DeleteFunc(slices.Clone(disks), func(x qemumigrate.Disk) bool { return slices.Contains(replicated, x) })
		return append(with, others...), free, nil
	}
	if p != nil {
		forgetWrites(ctx, p, replicated, t.Logf)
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
func (d *Source) explainFullCopies(job pveconf.Replication, disks, replicated []qemumigrate.Disk, logf func(string, ...any)) {
	for _, x := range disks {
		if !x.Medium && !x.State && !slices.Contains(replicated, x) {
			why := cmp.Or(d.Replication.WhyNoReplica(job, x),
				"it has snapshots, and "+d.Replication.WhyNoSnapshots(x.Volume))
			logf("NOTE: %s is copied in full despite replication job %s: %s", x.Volume, job.ID, why)
		}
	}
}

// track prepares the first sync after a live migration for storages that do not know their changes. The volumes here
// become replicas as they are at the switchover, and the target's QEMU records the writes from then on.
func (d *Source) track(job pveconf.Replication, disks []qemumigrate.Disk) {
	snapshot := snapsync.SnapshotAt(job.ID, time.Now().Add(time.Millisecond)) // not the name of the last sync
	for i, x := range disks {
		drv, _ := d.Storages.Driver(x.Storage) // it has just been synced
		if _, ok := drv.(retirer); ok {
			disks[i].Final = storage.Mark{Snapshot: snapshot, ID: rand.Text()}
			disks[i].Track = dirty.MarkBitmap(disks[i].Final)
		}
	}
}

// retire is the other half of track, for a guest that has left.
func (d *Source) retire(disks []qemumigrate.Disk) {
	for _, x := range disks {
		if x.Track != "" {
			d.Leftovers.leftAt(leftCopy(x), x.Final)
		}
	}
}

// replicasOn returns the job to target and the disks that can continue from its replicas, with all their snapshots.
func (d *Source) replicasOn(f state.Guest, target string, disks []qemumigrate.Disk) (pveconf.Replication, []qemumigrate.Disk) {
	job, replicated := d.Replication.JobFor(f, target, disks)
	kept := f.Config.KeptVolumes()
	return job, slices.DeleteFunc(replicated, func(x qemumigrate.Disk) bool {
		return slices.Contains(kept, x.Volume) && d.Replication.WhyNoSnapshots(x.Volume) != ""
	})
}

// forgetWrites ends what noteWrites began, in a guest that has stayed.
func forgetWrites(ctx context.Context, p *qemuvm.VM, disks []qemumigrate.Disk, logf func(string, ...any)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storages.Timeout)
	defer cancel()
	conn, err := p.Process.QMP(ctx)
	if err == nil {
		err = qemumigrate.ForgetWrites(ctx, moveQEMU{VM: p, conn: conn}, disks)
	}
	if err != nil {
		logf("WARN: cannot stop dirty block tracking in QEMU: %v", err)
	}
}

// leftCopy is how a volume is noted that becomes a copy again, or stays one, if it is not its guest's own: with the moment to which it goes back.
func leftCopy(x qemumigrate.Disk) string {
	if x.State {
		return x.Volume + "@" + leftState
	}
	if x.Since == "" {
		return x.Volume
	}
	return x.Volume + "@" + x.Since
}

// leftState is noted with the state of a TPM, which may lie on a shared storage; no snapshot is called so.
const leftState = "!tpm"

// adoptCopy makes a guest's disk of the copy that is here.
func (a *Target) adoptCopy(ctx context.Context, id model.VMID, x qemumigrate.Disk) (string, error) {
	defer a.Leftovers.receiving(id)()
	free, err := a.Replicas.Claim(ctx, id)
	if err != nil {
		return "", err
	}
	defer free()
	if err := a.Keeper.At(ctx, x.Volume, x.Since); err != nil {
		return "", err
	}
	if err := a.Leftovers.add(id, leftCopy(x)); err != nil {
		return "", err
	}
	if err := a.Keeper.Own(ctx, x.Volume); err != nil {
		return "", err
	}
	// Only now, because the promotion of an image can replace its file.
	return x.Volume, a.Leftovers.replace(id, leftCopy(x), a.Leftovers.noteOf(ctx, x))
}

// copyRequest has a target take the copy of a disk for a guest that is off.
type copyRequest struct {
	VMID model.VMID       `json:"vmid"`
	Disk qemumigrate.Disk `json:"disk"`
}

const adoptPath = "migrate/copy"

// adopt answers Source.hand.
func (a *Target) adopt(ctx context.Context, peer string, r copyRequest) (string, error) {
	if err := a.expects(ctx, peer, r.VMID); err != nil {
		return "", err
	}
	return a.adoptCopy(ctx, r.VMID, r.Disk)
}

// expects refuses a node that is not moving a guest here.
func (a *Target) expects(ctx context.Context, peer string, id model.VMID) error {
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

// hand gives a volume of a guest that is off to the target, which may have a copy of it, and returns its id there.
func (d *Source) hand(ctx context.Context, id model.VMID, target string, x qemumigrate.Disk, bandwidth int64, t *task.Task) (string, error) {
	if x.Since == "" {
		t.Logf("copying %s to storage %s on %s", x.Volume, x.Storage, target)
		return d.send(ctx, id, target, x, bandwidth)
	}
	t.Logf("%s replaces its replica on %s", x.Volume, target)
	ctx, cancel := context.WithTimeout(ctx, replication.ReplicaTimeout)
	defer cancel()
	return peer.Call[string](ctx, d.Peers, target, adoptPath, copyRequest{id, x})
}

func noteWrites(ctx context.Context, p *qemuvm.VM, disks []qemumigrate.Disk) error {
	conn, err := p.Process.QMP(ctx)
	if err != nil {
		return err
	}
	return qemumigrate.NoteWrites(ctx, moveQEMU{VM: p, conn: conn}, disks)
}

// bring syncs the replicas. The caller holds the guest's lock and has claimed it.
func (d *Source) bring(ctx context.Context, job pveconf.Replication, p *qemuvm.VM, disks []qemumigrate.Disk, logf func(string, ...any)) ([]qemumigrate.Disk, error) {
	disks = slices.Clone(disks)
	if limit := storage.Bandwidth(ctx); limit > 0 {
		job.Rate = float64(pveconf.LowerLimit(int64(job.Rate*1e6), limit)) / 1e6
	}
	if p != nil {
		if err := noteWrites(ctx, p, disks); err != nil {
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
