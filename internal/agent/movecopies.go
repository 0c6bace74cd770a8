package agent

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// A guest that moves to a node which has copies of its disks goes on with these; what it leaves behind becomes the copies. agent/replicate/DESIGN.md says how.

const (
	// copyPatience is how long a move waits for a cycle that is under way.
	copyPatience = 30 * time.Second
	// shortCycle is one in which a guest writes so little that no further one is worth its time.
	shortCycle = 2 * time.Second
	// cyclesAtMost bounds those before a move.
	cyclesAtMost = 3
)

// bringCopies brings the copies that target has of a guest's disks up to date, and returns the disks with the moment that it has of each. p is the guest's process or nil. Until free is called no other
// cycle touches them. Without usable copies the disks come back as they were, and are sent whole.
func (d *departures) bringCopies(ctx context.Context, f guestFile, p *proc, target string, disks []move.Disk, t *task.Task) (with []move.Disk, free func()) {
	free = func() {}
	var copied, others []move.Disk // which nobody copies: what cloud-init reads, and unused volumes
	for _, x := range disks {
		switch {
		case x.State: // it leaves its copy behind, and all copies or none are used
			return disks, free
		case pveconf.IsCloudInit(x.Volume), x.Idle:
			others = append(others, x)
		default:
			copied = append(copied, x)
		}
	}
	job, ok := d.copies.toward(f, target, copied)
	if !ok {
		return disks, free
	}
	unclaim, err := d.copies.await(ctx, job)
	if err == nil {
		free = unclaim
		with, err = d.copies.bring(ctx, job, p, copied, t.Logf)
	}
	if err == nil && d.copies.live(f.id) { // an image does not go back to what it was
		err = d.copies.unusable(ctx, job)
	}
	if err != nil {
		t.Logf("WARN: the copies on node %s are not used, so the disks are sent whole: %v", target, err)
		return disks, free
	}
	return append(with, others...), free
}

// toward is the job whose target has copies of a guest's disks.
func (r *replication) toward(f guestFile, target string, disks []move.Disk) (pveconf.Replication, bool) {
	jobs, err := r.jobs()
	snapshots, err2 := f.conf.Snapshots()
	if err != nil || err2 != nil || len(disks) == 0 || len(snapshots) > 0 { // a copy does not have the guest's own snapshots
		return pveconf.Replication{}, false
	}
	i := slices.IndexFunc(jobs, func(j pveconf.Replication) bool {
		return j.Guest == f.id && j.Target == target && j.Remove == "" && !j.Disable
	})
	if i < 0 {
		return pveconf.Replication{}, false
	}
	s := r.state(jobs[i].ID)
	return jobs[i], s.Source == r.node && s.Sync != 0 && !slices.ContainsFunc(disks, func(x move.Disk) bool {
		name, _ := volumeStorage(x.Volume)
		return x.Storage != name || !slices.Contains(s.Volumes, x.Volume)
	})
}

// await claims a job's guest as soon as no cycle works on it.
func (r *replication) await(ctx context.Context, job pveconf.Replication) (free func(), err error) {
	ctx, cancel := context.WithTimeout(ctx, copyPatience)
	defer cancel()
	for {
		if free, err = r.claim(job); err == nil || ctx.Err() != nil {
			return free, err
		}
		sleep(ctx, 100*time.Millisecond)
	}
}

// bring runs cycles until what is written in one is little. The caller holds the guest's lock and has claimed it.
func (r *replication) bring(ctx context.Context, job pveconf.Replication, p *proc, disks []move.Disk, logf func(string, ...any)) ([]move.Disk, error) {
	disks = slices.Clone(disks)
	for range cyclesAtMost {
		began := time.Now()
		if p != nil {
			if err := noteWrites(ctx, p, disks); err != nil {
				return nil, err
			}
		}
		at, err := r.cycle(ctx, job, true, logf)
		if err != nil {
			return nil, err
		}
		for i := range disks {
			disks[i].Since = replicate.SnapshotAt(job.ID, at)
		}
		if p == nil || time.Since(began) < shortCycle {
			break
		}
	}
	return disks, nil
}

func noteWrites(ctx context.Context, p *proc, disks []move.Disk) error {
	conn, err := p.Process.QMP(ctx)
	if err != nil {
		return err
	}
	return move.NoteWrites(ctx, moveQEMU{p, conn}, disks)
}

// forgetWrites ends what noteWrites began, in a guest that has stayed.
func forgetWrites(ctx context.Context, p *proc, disks []move.Disk, logf func(string, ...any)) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), storageDeadline)
	defer cancel()
	conn, err := p.Process.QMP(ctx)
	if err == nil {
		err = move.ForgetWrites(ctx, moveQEMU{p, conn}, disks)
	}
	if err != nil {
		logf("WARN: QEMU goes on noting what the guest writes: %v", err)
	}
}

// leftCopy is how a volume is noted that becomes a copy again, or stays one, if it is not its guest's own: with the moment to which it goes back.
func leftCopy(x move.Disk) string {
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
func (a *arrivals) adoptCopy(ctx context.Context, id model.VMID, x move.Disk) (string, error) {
	free, err := a.replicas.claim(ctx, id)
	if err != nil {
		return "", err
	}
	defer free()
	if err := a.replicas.keeper.At(ctx, x.Volume, x.Since); err != nil {
		return "", err
	}
	if err := a.leftovers.add(id, leftCopy(x)); err != nil {
		return "", err
	}
	return x.Volume, a.replicas.keeper.Own(ctx, x.Volume)
}

// copyRequest has a target take the copy of a disk for a guest that is off.
type copyRequest struct {
	VMID model.VMID `json:"vmid"`
	Disk move.Disk  `json:"disk"`
}

const adoptPath = "migrate/copy"

// adopt answers departures.hand.
func (a *arrivals) adopt(ctx context.Context, peer string, r copyRequest) (string, error) {
	if err := a.expects(ctx, peer, r.VMID); err != nil {
		return "", err
	}
	return a.adoptCopy(ctx, r.VMID, r.Disk)
}

// expects refuses a node that is not moving a guest here.
func (a *arrivals) expects(ctx context.Context, peer string, id model.VMID) error {
	kv, err := a.st.Get(ctx, model.IntentPrefix+id.String(), store.Linearizable)
	var in model.Intent
	if err == nil {
		err = json.Unmarshal(kv.Value, &in)
	}
	if err != nil || in.Source != peer || in.Target != a.node {
		return model.Errorf(model.ErrConflict, "guest %s is not being moved here", id)
	}
	return nil
}

// hand gives a volume of a guest that is off to the target, which may have a copy of it, and returns its id there.
func (d *departures) hand(ctx context.Context, id model.VMID, target string, x move.Disk, bandwidth int64, t *task.Task) (string, error) {
	if x.Since == "" {
		t.Logf("%s is copied to storage %s of %s", x.Volume, x.Storage, target)
		return d.send(ctx, id, target, x, bandwidth)
	}
	t.Logf("%s takes the place of its copy on %s", x.Volume, target)
	ctx, cancel := context.WithTimeout(ctx, replicaPatience)
	defer cancel()
	return callPeer[string](ctx, d.peers, target, adoptPath, copyRequest{id, x})
}

// turned is a job whose guest has moved to the job's target and left copies where it was: these are the ones to keep up from now on.
func (r *replication) turned(ctx context.Context, job pveconf.Replication) {
	s := r.state(job.ID)
	if s.Source == "" || s.Source == r.node || job.Remove != "" {
		return
	}
	if _, err := r.roster.node(s.Source); err != nil {
		return
	}
	if _, there := r.mirror.Snapshot().Get(model.FailoverKey(job.Guest, s.Source)); there {
		return // that one turns it when the old disks are set aside
	}
	jobs, err := r.jobs()
	if err != nil || slices.ContainsFunc(jobs, func(j pveconf.Replication) bool { return j.Guest == job.Guest && j.Target == s.Source }) {
		return
	}
	volumes, _, err := r.volumes(job)
	if err != nil {
		return
	}
	if slices.ContainsFunc(volumes, func(v string) bool { return !slices.Contains(s.Volumes, v) }) {
		if s.Sync != 0 { // back where it was the guest may have other disks by the names of these
			err = r.unusable(ctx, job)
		}
		if err != nil {
			r.log.Warn("copies of what a guest has no more are still taken for its disks", "job", job.ID, "err", err)
		}
		return
	}
	if err := turnJob(ctx, r.st, job.ID, r.node, s.Source); err != nil && !errors.Is(err, model.ErrConflict) {
		r.log.Warn("a replication does not turn round", "job", job.ID, "err", err)
	}
}

// turnJob makes a job that copied to one node copy to another.
func turnJob(ctx context.Context, st store.Store, id, from, to string) error {
	return editSectionsAnd(ctx, st, sectionEdit{
		what: "turn replication job " + id + " round", key: replicationCfgKey,
		check: func(_, next []byte) error { _, err := pveconf.ParseReplications(next); return err },
		change: func(all *pveconf.SectionFile) error {
			i := findSection(*all, "", id)
			if i < 0 {
				return noJob(id)
			}
			if target, _ := all.Sections[i].Get("target"); target != from {
				return model.Errorf(model.ErrConflict, "job %s was changed meanwhile", id)
			}
			all.Sections[i] = all.Sections[i].With("target", to)
			return nil
		},
	}, model.ReplicationPrefix+id, nil)
}

// splitLeft is the volume and the moment of what leftCopy noted.
func splitLeft(noted string) (volume, snapshot string) {
	volume, snapshot, _ = strings.Cut(noted, "@")
	return volume, snapshot
}
