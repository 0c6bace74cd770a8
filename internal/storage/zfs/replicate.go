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

// Replication. A replica is a volume that ZFS itself lets nobody write (readonly=on): [Driver.ReceiveInto] alone changes it, and changes nothing else.
// A snapshot has an id that goes with it to other nodes (see [Driver.Lineage]), so that none is ever taken for another of the same name.

// SendSince writes what a volume has changed from one of its snapshots or bookmarks to a later snapshot; from "" is all up to it. The volume may be in use.
// ErrNotFound for a snapshot that is not there.
func (d *Driver) SendSince(ctx context.Context, volid, from, to string, w io.Writer) error {
	return d.sending(ctx, volid, func(x dataset, l storage.Lineage) error {
		p := parcel{Zvol: x.zvol, From: idOf(l.Marks, from), To: idOf(l.Marks, to)}
		base := "@" + from
		if p.From == "" {
			p.From, base = idOf(l.Bookmarks, from), "#"+from
		}
		switch {
		case p.To == "":
			return d.noMark(volid, to)
		case from == "":
			p.Size = x.size
			if !x.uncompressed { // otherwise the target may need much less
				p.Stored = d.bytesOf(ctx, x.name+"@"+to, "referenced")
			}
			if x.zvol { // RAID-Z padding is not sent
				p.Stored = min(p.Stored, d.bytesOf(ctx, x.name+"@"+to, "logicalreferenced"))
			}
		case p.From == "":
			return d.noMark(volid, from)
		}
		return d.send(ctx, w, p, append(x.options(base, from == ""), x.name+"@"+to)...)
	})
}

// Estimate implements storage.Estimator.
func (d *Driver) Estimate(ctx context.Context, volid, from, to string) int64 {
	name, err := d.split(volid)
	if err != nil {
		return 0
	}
	size := func(property string) int64 { return d.bytesOf(ctx, d.full(name)+"@"+to, property) }
	switch openZFS, _ := d.isOpenZFS(ctx); { // an error is reported by the transfer
	case openZFS && from == "":
		return size("logicalreferenced")
	case openZFS: // the changes, if they compress like the rest
		return int64(float64(size("written@"+from)) * float64(size("logicalreferenced")) / float64(max(size("referenced"), 1)))
	case from == "":
		return size("referenced")
	}
	return 0
}

// options are those of `zfs send` for a replica. With properties, one would become what this volume is: a guest's own.
func (x dataset) options(since string, whole bool) (options []string) {
	if x.encrypted { // it stays so on the way and there
		options = append(options, "-w")
	}
	switch {
	case !whole:
		options = append(options, "-i", since)
	case !x.zvol:
		options = append(options, "-p") // with the snapshot's id
	}
	return options
}

// ReceiveInto takes what SendSince has written: all of a volume makes the replica volid, or replaces it when it has come whole; changes go into it. It
// has the content of one snapshot or of the next, never something between. What it has already is taken again. model.ErrConflict if the changes are not
// those since the replica's newest snapshot, or if volid is no replica.
func (d *Driver) ReceiveInto(ctx context.Context, volid string, from io.Reader) error {
	name, err := d.changeable(volid, "volid")
	if err != nil {
		return err
	}
	return d.change(ctx, func() error {
		p, content, err := readParcel(from)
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
			return d.noReplica(name)
		case have == p.To:
			_, err := io.Copy(io.Discard, content)
			if err == nil && p.Rest { // of what nobody needs any more
				err = d.forget(ctx, name)
			}
			return err
		case p.From == "":
			return d.receiveReplica(ctx, name, p, content)
		case have != p.From:
			return model.Errorf(model.ErrConflict, "the replication stream is not based on the latest snapshot of replica %s: delete the replica and run a full sync", volid)
		}
		return d.receiveChanges(ctx, x, p, content)
	})
}

func (d *Driver) noReplica(name string) error {
	return model.Errorf(model.ErrConflict, "volume %s:%s is a guest's disk, not a replica: replicating to it would overwrite its data", d.cfg.Name, name)
}

// receiveReplica makes a replica. An older one of that name is there until the new one is whole.
func (d *Driver) receiveReplica(ctx context.Context, name string, p parcel, content *joined) error {
	_, vmid, err := storage.SplitBlock(d.cfg.Name, d.cfg.Name+":"+name)
	if err != nil {
		return err
	}
	old, need := "", max(units.MiB, p.Stored)
	if p.Zvol && !p.Rest && !d.cfg.Sparse { // freeze reserves it, and that must not fail when all has come
		need = p.Size
	}
	if p.Zvol && !p.Rest { // an earlier attempt that cannot be resumed must not count against the space
		if err := d.clear(ctx, arriving+name); err != nil {
			return err
		}
	}
	_, err = d.make(ctx, storage.Allocation{VMID: vmid, Name: name}, need, func(part string) error {
		if err := d.receiveWhole(ctx, name, p, content, part); err != nil {
			return err
		}
		if err := d.freeze(ctx, part); err != nil {
			return err
		}
		old, err = d.setAside(ctx, name)
		return err
	})
	switch {
	case old == "":
		return err
	case err != nil:
		return errors.Join(err, d.rename(context.WithoutCancel(ctx), old, name))
	}
	return d.clear(ctx, old)
}

// receiveWhole makes the dataset part of all of a volume, of which a part may have come already.
func (d *Driver) receiveWhole(ctx context.Context, name string, p parcel, content *joined, part string) error {
	if !p.Zvol {
		return d.receive(ctx, p, content, d.full(part))
	}
	if err := d.receivePart(ctx, p, content, d.full(arriving+name)); err != nil {
		return err
	}
	return d.rename(ctx, arriving+name, part)
}

// setAside gives a replica a passing name and returns that, "" if there is none. What has become a guest's own since is left alone.
func (d *Driver) setAside(ctx context.Context, name string) (old string, err error) {
	x, err := d.find(ctx, name)
	switch {
	case errors.Is(err, storage.ErrNotFound):
		return "", nil
	case err != nil:
		return "", err
	case !x.replica:
		return "", d.noReplica(name)
	}
	old, err = storage.PassingName()
	if err != nil {
		return "", d.translate(err)
	}
	if _, err := d.zfs(ctx, "set", nameProperty+"="+name, x.name); err != nil {
		return "", err
	}
	if err := d.rename(ctx, name, old); err != nil {
		return "", err
	}
	return old, nil
}

// freeze makes a replica of a volume: its size is known, it is not mounted, and nobody writes it.
func (d *Driver) freeze(ctx context.Context, name string) error {
	x, err := d.find(ctx, name)
	if err != nil {
		return err
	}
	if err := d.layoutOf(x).settle(ctx, name); err != nil {
		return err
	}
	if err := d.detach(ctx, name); err != nil { // so that it is mounted anew
		return err
	}
	if x.zvol && !d.cfg.Sparse {
		if _, err := d.zfs(ctx, "set", "refreservation=auto", x.name); err != nil {
			return err
		}
	}
	return d.mark(ctx, name, "on")
}

// mark says whether a volume is a replica.
func (d *Driver) mark(ctx context.Context, name, replica string) error {
	for _, property := range []string{"readonly", replicaProperty} { // zfs-fuse takes one at a time
		if _, err := d.zfs(ctx, "set", property+"="+replica, d.full(name)); err != nil {
			return err
		}
	}
	return nil
}

func (d *Driver) receiveChanges(ctx context.Context, x dataset, p parcel, content *joined) error {
	l := d.layoutOf(x)
	if err := l.detach(ctx, x); err != nil {
		return err
	}
	if !p.Rest {
		if err := d.abort(ctx, x); err != nil {
			return err
		}
	}
	// Without -F, ZFS refuses if as much as a time has changed since.
	failed := d.receivePart(ctx, p, content, "-F", x.name)
	// What counts is what is there: zfs-fuse may complain when all is done.
	if err := d.nameReceived(ctx, x, p); err != nil {
		return cmp.Or(failed, err)
	}
	if err := l.settle(ctx, d.nameOf(x)); err != nil {
		return err
	}
	return d.detach(ctx, d.nameOf(x))
}

// nameReceived makes sure that changes have brought their snapshot, and gives it its id if ZFS has none. Before it has one it has nothing in common with others,
// and the whole volume would come next time.
func (d *Driver) nameReceived(ctx context.Context, x dataset, p parcel) error {
	l, err := d.lineage(ctx, x)
	if err != nil {
		return err
	}
	last := l.Marks[len(l.Marks)-1] // the one that they are since is there at least
	if last.ID == p.To {
		return nil
	}
	if last.ID != "" {
		return model.Errorf(model.ErrConflict, "the replication stream was not applied to %s", x.name)
	}
	_, err = d.zfs(ctx, "set", idProperty+"="+p.To, x.name+"@"+last.Snapshot)
	return err
}

// Promote turns a replica into a volume that a guest can write, with the content of its newest snapshot. It then takes no more changes from other
// nodes. It is idempotent. Whoever calls it has made sure that no other node writes the volume that it is a replica of.
func (d *Driver) Promote(ctx context.Context, volid string) error {
	return d.setReplica(ctx, volid, "off", func(string) error { return nil })
}

// Demote turns a volume into a replica again, as it was at a snapshot which the node that has it now has as well. All that was written later, and
// later snapshots, are lost. ErrInUse, ErrNotFound.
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
			return d.noMark(volid, snapshot)
		}
		if err := d.mayDiscardAfter(ctx, name, snapshot); err != nil {
			return err
		}
		return d.goBack(ctx, name, snapshot)
	})
}

// Rename implements storage.Replicator. It is never cut short.
func (d *Driver) Rename(ctx context.Context, volid, to string) error {
	name, err := d.changeable(volid, "volid")
	if err != nil {
		return err
	}
	next, err := d.changeable(to, "to")
	if err != nil {
		return err
	}
	_, was, _ := storage.SplitBlock(d.cfg.Name, volid)
	if _, is, _ := storage.SplitBlock(d.cfg.Name, to); was != is {
		return model.Invalidf("to", "%s is not a valid volume name for guest %s", to, was)
	}
	return d.change(ctx, func() error {
		if _, err := d.find(ctx, name); err != nil {
			return err
		}
		return d.rename(ctx, name, next)
	})
}

func (d *Driver) setReplica(ctx context.Context, volid, replica string, before func(name string) error) error {
	name, err := d.changeable(volid, "volid")
	if err != nil {
		return err
	}
	return d.change(ctx, func() error {
		if err := d.forget(ctx, name); err != nil {
			return err
		}
		if err := before(name); err != nil {
			return err
		}
		if _, err := d.find(ctx, name); err != nil {
			return err
		}
		if err := d.detach(ctx, name); err != nil { // so that it is mounted anew
			return err
		}
		return d.mark(ctx, name, replica)
	})
}
