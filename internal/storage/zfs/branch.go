package zfs

import (
	"context"
	"errors"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// This file implements branches. After a failover, the guest's old disk is set aside under another name, because it has
// writes that were never replicated. It becomes a branch: a ZFS clone of the replica that takes its place. The replica
// then owns their common snapshots, and keeps them for as long as the branch exists.

var _ storage.Brancher = (*Driver)(nil)

// retainedPrefix begins the name of a deleted snapshot that a branch still needs. No guest's snapshot has a colon.
const retainedPrefix = "aside:"

// Branch implements storage.Brancher.
func (d *Driver) Branch(ctx context.Context, volid, from, snapshot string) error {
	name, vmid, err := storage.SplitBlock(d.cfg.Name, volid)
	if err != nil {
		return err
	}
	return d.withLineage(ctx, from, func(old dataset, l storage.Lineage) error {
		if old.encrypted { // a clone needs the key, and would take it over from the original
			return errors.ErrUnsupported
		}
		if idOf(l.Marks, snapshot) == "" {
			return d.noSnapshotError(from, snapshot)
		}
		properties := []string{branchProperty + "=on"}
		if old.zvol {
			properties = append(properties, "refreservation=none")
		}
		for _, p := range properties {
			if _, err := d.zfs(ctx, "set", p, old.name); err != nil {
				return err
			}
		}
		// If this is interrupted, destroying the unfinished volume gives the snapshots back.
		_, err := d.createVolume(ctx, storage.Allocation{VMID: vmid, Name: name}, 0, func(part string) error {
			if err := d.layoutOf(old).clone(ctx, d.nameOf(old)+"@"+snapshot, part); err != nil {
				return err
			}
			if err := d.promoteClone(ctx, d.fullName(part)); err != nil {
				return err
			}
			return d.makeReplica(ctx, part)
		})
		return err
	})
}

func (d *Driver) promoteClone(ctx context.Context, dataset string) error {
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	return d.retryWhileBusy(ctx, func() error {
		_, err := d.zfs(ctx, "promote", dataset)
		return err
	})
}

// branches returns the set-aside volumes that are clones of a volume.
func (d *Driver) branches(ctx context.Context, name string) ([]dataset, error) {
	all, err := d.listDatasets(ctx)
	return slices.DeleteFunc(all, func(x dataset) bool {
		return !x.branch || !strings.HasPrefix(x.origin, d.fullName(name)+"@")
	}), err
}

// dependentBranch returns a branch whose origin is one of a volume's snapshots, or "".
func (d *Driver) dependentBranch(ctx context.Context, name string, snapshots []string) (volid string, err error) {
	if len(snapshots) == 0 {
		return "", nil
	}
	all, err := d.branches(ctx, name)
	for _, x := range all {
		_, origin, _ := strings.Cut(x.origin, "@")
		// A sync can have renamed the origin since the snapshots were listed.
		isOrigin := func(s string) bool { return s == origin || strings.HasPrefix(origin, retainedPrefix+s+":") }
		if slices.ContainsFunc(snapshots, isOrigin) {
			return d.volume(x).ID, nil
		}
	}
	return "", err
}

// dropOrRetain deletes the first of a volume's snapshots, or only frees its name if it is in the history of a branch.
func (d *Driver) dropOrRetain(ctx context.Context, name string, snapshots []string) error {
	snapshot := snapshots[0]
	switch branch, err := d.dependentBranch(ctx, name, snapshots); {
	case err != nil:
		return err
	case branch == "":
		return d.dropSnapshot(ctx, name, snapshot)
	case strings.HasPrefix(snapshot, retainedPrefix):
		return d.sharedWithBranchError(name, branch)
	}
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	_, err := d.zfs(ctx, "rename", d.fullName(name)+"@"+snapshot,
		d.fullName(name)+"@"+retainedPrefix+snapshot+":"+randomID()[:8])
	return err
}

func (d *Driver) sharedWithBranchError(name, branch string) error {
	return model.Errorf(storage.ErrInUse,
		"volume %s:%s shares snapshots with %s, which a failover has set aside and which holds the only copy of the "+
			"last writes before it: recover any data that you need, then run `sauh storage free %[3]s --node %[4]s`",
		d.cfg.Name, name, branch, d.cfg.Node)
}

// checkDiscardAfter refuses a rollback that would destroy the origin of a branch.
func (d *Driver) checkDiscardAfter(ctx context.Context, name, snapshot string) error {
	have, err := d.snapshots(ctx, name)
	if err != nil {
		return err
	}
	return d.checkDiscard(ctx, name, have[slices.Index(have, snapshot)+1:])
}

func (d *Driver) checkDiscard(ctx context.Context, name string, snapshots []string) error {
	branch, err := d.dependentBranch(ctx, name, snapshots)
	if branch != "" {
		return d.sharedWithBranchError(name, branch)
	}
	return err
}

// ReleaseSnapshots implements storage.Brancher.
func (d *Driver) ReleaseSnapshots(ctx context.Context, volid, after string) error {
	name, err := d.datasetName(volid)
	if err != nil {
		return err
	}
	later, err := d.call(ctx, func() ([]string, error) {
		have, err := d.snapshots(ctx, name)
		at := slices.Index(have, after)
		if err != nil || at < 0 && after != "" {
			return nil, err
		}
		return have[at+1:], d.checkDiscard(ctx, name, have[at+1:])
	})
	if err != nil || !slices.ContainsFunc(later, func(s string) bool { return strings.HasPrefix(s, retainedPrefix) }) {
		return err
	}
	return d.callNoResult(ctx, func() error { return d.dropRetained(ctx, d.fullName(name)) })
}

// releaseBranches hands the snapshots of a volume that is about to be destroyed to the branch with the newest origin,
// of which the others then are clones. If an older branch kept some, a later replica would depend on it.
func (d *Driver) releaseBranches(ctx context.Context, name string) error {
	for {
		all, err := d.branches(ctx, name)
		if err != nil || len(all) == 0 {
			return err
		}
		have, err := d.listSnapshots(ctx, name)
		if err != nil {
			return err
		}
		position := func(x dataset) int {
			return slices.Index(have, strings.TrimPrefix(x.origin, d.fullName(name)+"@"))
		}
		newest := slices.MaxFunc(all, func(a, b dataset) int { return position(a) - position(b) })
		if err := d.promoteClone(ctx, newest.name); err != nil {
			return err
		}
	}
}

// dropRetained deletes the snapshots that were retained only for a branch that is gone. origin was its origin.
func (d *Driver) dropRetained(ctx context.Context, origin string) error {
	name, _, _ := strings.Cut(strings.TrimPrefix(origin, d.cfg.Pool+"/"), "@")
	x, err := d.find(ctx, name)
	if err != nil || x.branch { // a branch keeps its retained snapshots as its own history
		return ignoreNotFound(err)
	}
	have, err := d.snapshots(ctx, name)
	for i := 0; i < len(have) && err == nil; i++ {
		if !strings.HasPrefix(have[i], retainedPrefix) {
			continue
		}
		if err = d.dropOrRetain(ctx, name, have[i:]); errors.Is(err, storage.ErrInUse) {
			err = nil
		}
	}
	return err
}
