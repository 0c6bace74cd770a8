package zfs

import (
	"cmp"
	"context"
	"errors"
	"io"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// This file implements replication. A replica is a volume with readonly=on. Only [Driver.ReceiveInto] changes it, and
// that method changes no other volume. A snapshot keeps its ID on other nodes (see [Driver.Lineage]), so it is never
// confused with another one of the same name.

// SendSince implements storage.Replicator. It returns ErrNotFound for a missing snapshot.
func (d *Driver) SendSince(ctx context.Context, volid, from, to string, w io.Writer) error {
	return d.withLineage(ctx, volid, func(x dataset, l storage.Lineage) error {
		p := streamHeader{Zvol: x.zvol, From: idOf(l.Marks, from), To: idOf(l.Marks, to)}
		if p.Subvolume = x.isSubvolume(); p.Subvolume {
			p.Size = x.quota
		}
		base := "@" + from
		if p.From == "" {
			p.From, base = idOf(l.Bookmarks, from), "#"+from
		}
		switch {
		case p.To == "":
			return d.noSnapshotError(volid, to)
		case from == "":
			p.Size = x.volumeSize()
			if !x.uncompressed { // otherwise the target may need much less
				p.MinSpace = d.numericProperty(ctx, x.name+"@"+to, "referenced")
			}
			if x.zvol { // RAID-Z padding is not sent
				p.MinSpace = min(p.MinSpace, d.numericProperty(ctx, x.name+"@"+to, "logicalreferenced"))
			}
		case p.From == "":
			return d.noSnapshotError(volid, from)
		}
		return d.send(ctx, w, p, append(x.sendOptions(base, from == ""), x.name+"@"+to)...)
	})
}

// Estimate implements storage.Estimator.
func (d *Driver) Estimate(ctx context.Context, volid, from, to string) int64 {
	name, err := d.datasetName(volid)
	if err != nil {
		return 0
	}
	size := func(property string) int64 { return d.numericProperty(ctx, d.fullName(name)+"@"+to, property) }
	switch openZFS, _ := d.isOpenZFS(ctx); { // an error is reported by the transfer
	case openZFS && from == "":
		return size("logicalreferenced")
	case openZFS: // the changes, if they compress like the rest
		return int64(
			float64(size("written@"+from)) * float64(size("logicalreferenced")) / float64(max(size("referenced"), 1)),
		)
	case from == "":
		return size("referenced")
	}
	return 0
}

// sendOptions returns the `zfs send` options for replication. Sending the properties of a zvol or with an incremental
// stream would turn the replica into a guest's own volume.
func (x dataset) sendOptions(since string, full bool) (options []string) {
	if x.encrypted { // it stays encrypted in transit and on the target
		options = append(options, "-w")
	}
	switch {
	case !full:
		options = append(options, "-i", since)
	case !x.zvol:
		options = append(options, "-p") // includes the snapshot's ID
	}
	return options
}

// ReceiveInto implements storage.Replicator. A stream that the replica already has is accepted and discarded. It
// returns model.ErrConflict if the changes are not based on the replica's newest snapshot, or if volid is not a
// replica.
func (d *Driver) ReceiveInto(ctx context.Context, volid string, from io.Reader) error {
	name, err := d.mutableDatasetName(volid, "volid")
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		p, content, err := readStreamHeader(from)
		if err != nil {
			return err
		}
		x, err := d.find(ctx, name)
		if errors.Is(err, storage.ErrNotFound) && p.From == "" {
			return d.receiveReplica(ctx, name, p, content)
		}
		if err != nil {
			return err
		}
		l, err := d.lineage(ctx, x)
		if err != nil {
			return err
		}
		have := ""
		if n := len(l.Marks); n > 0 {
			have = l.Marks[n-1].ID
		}
		switch {
		case !x.replica:
			return d.notReplicaError(name)
		case have == p.To:
			_, err := io.Copy(io.Discard, content)
			if err == nil && p.Resumed { // the partial state is no longer needed
				err = d.discardPart(ctx, name)
			}
			return err
		case p.From == "":
			return d.receiveReplica(ctx, name, p, content)
		case have != p.From:
			return model.Errorf(model.ErrConflict, "the replication stream is not based on the latest snapshot of "+
				"replica %s: delete the replica and run a full sync", volid)
		}
		return d.receiveChanges(ctx, x, p, content)
	})
}

func (d *Driver) notReplicaError(name string) error {
	return model.Errorf(model.ErrConflict,
		"volume %s:%s is a guest's disk, not a replica: replicating to it would overwrite its data", d.cfg.Name, name)
}

// receiveReplica creates a replica. An older one with that name remains until the new one is complete.
func (d *Driver) receiveReplica(ctx context.Context, name string, p streamHeader, content *pieceReader) error {
	_, vmid, err := storage.SplitBlock(d.cfg.Name, d.cfg.Name+":"+name)
	if err != nil {
		return err
	}
	old, need := "", max(units.MiB, p.MinSpace)
	if p.Zvol && !p.Resumed && !d.cfg.Sparse { // makeReplica reserves this, and must not fail after the transfer
		need = p.Size
	}
	if p.Zvol && !p.Resumed { // an earlier attempt that cannot be resumed must not count against the space
		if err := d.destroyIfExists(ctx, incomingPrefix+name); err != nil {
			return err
		}
	}
	_, err = d.createVolume(ctx, storage.Allocation{VMID: vmid, Name: name}, need, func(part string) error {
		if err := d.receiveFull(ctx, name, p, content, part); err != nil {
			return err
		}
		if err := d.makeReplica(ctx, part); err != nil {
			return err
		}
		old, err = d.renameOldReplica(ctx, name)
		return err
	})
	switch {
	case old == "":
		return err
	case err != nil:
		return errors.Join(err, d.rename(context.WithoutCancel(ctx), old, name))
	}
	return d.destroyIfExists(ctx, old)
}

// receiveFull creates the dataset part from a full stream, which may be a resumed one.
func (d *Driver) receiveFull(
	ctx context.Context, name string, p streamHeader, content *pieceReader, part string,
) error {
	if !p.Zvol {
		return d.receive(ctx, p, content, d.fullName(part))
	}
	if err := d.receiveResumable(ctx, p, content, d.fullName(incomingPrefix+name)); err != nil {
		return err
	}
	return d.rename(ctx, incomingPrefix+name, part)
}

// renameOldReplica gives a replica a temporary name and returns that, or "" if there is no replica. It rejects a volume
// that was promoted meanwhile.
func (d *Driver) renameOldReplica(ctx context.Context, name string) (old string, err error) {
	x, err := d.find(ctx, name)
	switch {
	case errors.Is(err, storage.ErrNotFound):
		return "", nil
	case err != nil:
		return "", err
	case !x.replica:
		return "", d.notReplicaError(name)
	}
	old, err = storage.TempName()
	if err != nil {
		return "", d.storageError(err)
	}
	if _, err := d.zfs(ctx, "set", nameProperty+"="+name, x.name); err != nil {
		return "", err
	}
	if err := d.rename(ctx, name, old); err != nil {
		return "", err
	}
	return old, nil
}

// makeReplica turns a volume into a replica: it records the size, unmounts it and makes it read-only.
func (d *Driver) makeReplica(ctx context.Context, name string) error {
	x, err := d.find(ctx, name)
	if err != nil {
		return err
	}
	if err := d.layoutOf(x).recordSize(ctx, name); err != nil {
		return err
	}
	if err := d.detach(ctx, name); err != nil { // so that the next mount is read-only
		return err
	}
	if x.zvol && !d.cfg.Sparse {
		if _, err := d.zfs(ctx, "set", "refreservation=auto", x.name); err != nil {
			return err
		}
	}
	return d.setReplicaProperties(ctx, name, "on")
}

// setReplicaProperties sets whether a volume is a replica.
func (d *Driver) setReplicaProperties(ctx context.Context, name, replica string) error {
	for _, property := range []string{"readonly", replicaProperty} { // zfs-fuse sets only one at a time
		if _, err := d.zfs(ctx, "set", property+"="+replica, d.fullName(name)); err != nil {
			return err
		}
	}
	return nil
}

func (d *Driver) receiveChanges(ctx context.Context, x dataset, p streamHeader, content *pieceReader) error {
	l := d.layoutOf(x)
	if err := l.detach(ctx, x); err != nil {
		return err
	}
	if !p.Resumed {
		if err := d.abortReceive(ctx, x); err != nil {
			return err
		}
	}
	if x.isSubvolume() && p.Size != x.quota { // an incremental stream has no properties, and might not fit
		if err := (subvolumes{d}).setQuota(ctx, x, p.Size); err != nil && (p.Size == 0 || p.Size > x.quota) {
			return err
		}
	}
	// Without -F, ZFS refuses if even a timestamp has changed since the snapshot.
	receiveErr := d.receiveResumable(ctx, p, content, "-F", x.name)
	// Check the result rather than the exit code, because zfs-fuse may report an error after it has succeeded.
	if err := d.labelReceived(ctx, x, p); err != nil {
		return cmp.Or(receiveErr, err)
	}
	if err := l.recordSize(ctx, d.nameOf(x)); err != nil {
		return err
	}
	return d.detach(ctx, d.nameOf(x))
}

// labelReceived verifies that an incremental stream has created its snapshot, and sets its ID if ZFS has none. Without
// an ID it is not a common snapshot, and the next sync would be a full one.
func (d *Driver) labelReceived(ctx context.Context, x dataset, p streamHeader) error {
	l, err := d.lineage(ctx, x)
	if err != nil {
		return err
	}
	last := l.Marks[len(l.Marks)-1] // at least the base snapshot exists
	if last.ID == p.To {
		return nil
	}
	if last.ID != "" {
		return model.Errorf(model.ErrConflict, "the replication stream was not applied to %s", x.name)
	}
	_, err = d.zfs(ctx, "set", idProperty+"="+p.To, x.name+"@"+last.Snapshot)
	return err
}

// Promote turns a replica into a writable volume with the content of its newest snapshot. It then rejects changes from
// other nodes. Promote is idempotent. The caller must ensure that no other node writes the source volume.
func (d *Driver) Promote(ctx context.Context, volid string) error {
	return d.setReplica(ctx, volid, "off", func(string) error { return nil })
}

// Demote turns a volume back into a replica, at a snapshot that the new owner also has. Later writes and snapshots are
// lost. Errors: ErrInUse, ErrNotFound.
func (d *Driver) Demote(ctx context.Context, volid, snapshot string) error {
	return d.setReplica(ctx, volid, "on", func(name string) error {
		x, err := d.find(ctx, name)
		if err != nil {
			return err
		}
		l, err := d.lineage(ctx, x)
		if err != nil {
			return err
		}
		if idOf(l.Marks, snapshot) == "" {
			return d.noSnapshotError(volid, snapshot)
		}
		if err := d.checkDiscardAfter(ctx, name, snapshot); err != nil {
			return err
		}
		return d.rollBack(ctx, name, snapshot)
	})
}

// Rename implements storage.Replicator. Once begun, the rename is not interrupted.
func (d *Driver) Rename(ctx context.Context, volid, to string) error {
	name, err := d.mutableDatasetName(volid, "volid")
	if err != nil {
		return err
	}
	next, err := d.mutableDatasetName(to, "to")
	if err != nil {
		return err
	}
	_, fromGuest, _ := storage.SplitBlock(d.cfg.Name, volid)
	if _, toGuest, _ := storage.SplitBlock(d.cfg.Name, to); fromGuest != toGuest {
		return model.Invalidf("to", "%s is not a valid volume name for guest %s", to, fromGuest)
	}
	return d.callNoResult(ctx, func() error {
		if _, err := d.find(ctx, name); err != nil {
			return err
		}
		if err := d.dropViews(ctx, name); err != nil {
			return err
		}
		return d.rename(ctx, name, next)
	})
}

func (d *Driver) setReplica(ctx context.Context, volid, replica string, before func(name string) error) error {
	name, err := d.mutableDatasetName(volid, "volid")
	if err != nil {
		return err
	}
	return d.callNoResult(ctx, func() error {
		if err := d.discardPart(ctx, name); err != nil {
			return err
		}
		if err := before(name); err != nil {
			return err
		}
		if _, err := d.find(ctx, name); err != nil {
			return err
		}
		if err := d.detach(ctx, name); err != nil { // so that the next mount uses the new mode
			return err
		}
		return d.setReplicaProperties(ctx, name, replica)
	})
}
