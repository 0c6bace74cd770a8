package zfs

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// The names of volumes behind "<storage>:", as Proxmox VE has them, and their datasets in the pool tank:
//
//	vm-100-disk-0                     tank/vm-100-disk-0
//	base-100-disk-0                   tank/base-100-disk-0, whose clones are of its snapshot @__base__
//	base-100-disk-0/vm-101-disk-0     tank/vm-101-disk-0; accepted, and printed without the base, which ZFS knows

const (
	// sizeProperty has the size of a disk that is a file, so that it is known of one that is not mounted.
	sizeProperty = "sauh:size"
	// idProperty has what tells a snapshot from every other, on whichever node it is.
	idProperty = "sauh:id"
	// replicaProperty is "on" for a replica. What ZFS says of readonly is how a dataset is mounted.
	replicaProperty = "sauh:replica"
	// nameProperty has the name of a replica that has a passing one, because another takes its place.
	nameProperty = "sauh:name"
	// branchProperty is "on" for a volume that was set aside and may be a clone of its successor.
	branchProperty = "sauh:branch"
)

// dataset is what ZFS says of one.
type dataset struct {
	name            string // "tank/vm-100-disk-0"
	zvol            bool
	size            int64 // that a guest sees, 0 for what is no disk
	used, available int64
	origin          string // the snapshot of which it is a clone, "" for any other
	mountpoint      string
	mounted         bool
	replica         bool
	branch          bool
	named           string // a replica, before another began to take its place
	part            string // of a replica: tells what has come of the next snapshot, if a stream broke off
	encrypted       bool
	uncompressed    bool
	locked          bool // nobody can read it before its key is loaded
}

func (x dataset) isVolume() bool { return x.size > 0 }

// What set takes. zfs-fuse knows nothing of the latter.
const (
	datasetProperties = "type,volsize," + sizeProperty + ",used,available,origin,mountpoint,mounted," +
		replicaProperty + "," + nameProperty + "," + branchProperty
	openZFSProperties = ",encryption,keystatus,receive_resume_token,compression"
)

func (x *dataset) set(property, value string) {
	if value == "-" {
		return
	}
	number, _ := strconv.ParseInt(value, 10, 64) // with -p they are plain
	switch property {
	case "type":
		x.zvol = value == "volume"
	case "volsize", sizeProperty:
		x.size = number
	case "used":
		x.used = number
	case "available":
		x.available = number
	case "origin":
		x.origin = value
	case "mountpoint":
		x.mountpoint = value
	case "mounted":
		x.mounted = value == "yes"
	case replicaProperty:
		x.replica = value == "on"
	case branchProperty:
		x.branch = value == "on"
	case nameProperty:
		x.named = value
	case "encryption":
		x.encrypted = value != "off"
	case "compression":
		x.uncompressed = value == "off"
	case "keystatus":
		x.locked = value == "unavailable"
	case "receive_resume_token":
		x.part = value
	}
}

// get asks for a dataset, or more; options are those of `zfs get`.
func (d *Driver) get(ctx context.Context, name string, options ...string) ([]dataset, error) {
	can, err := d.isOpenZFS(ctx)
	if err != nil {
		return nil, err
	}
	properties := datasetProperties
	if can {
		properties += openZFSProperties
	}
	out, err := d.zfs(ctx, append(append([]string{"get", "-Hp", "-o", "name,property,value"}, options...), properties, name)...)
	if err != nil {
		return nil, err
	}
	var all []dataset
	for line := range strings.Lines(out) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(f) != 3 {
			return nil, model.Errorf(storage.ErrUnavailable, "storage %s: cannot parse the output of `zfs get`: %q", d.cfg.Name, line)
		}
		if len(all) == 0 || all[len(all)-1].name != f[0] {
			all = append(all, dataset{name: f[0]})
		}
		all[len(all)-1].set(f[1], f[2])
	}
	return all, nil
}

// pool is the dataset in which the volumes are.
func (d *Driver) pool(ctx context.Context) (dataset, error) {
	all, err := d.get(ctx, d.cfg.Pool)
	if err != nil || len(all) != 1 {
		return dataset{}, d.poolError(err)
	}
	return all[0], nil
}

func (d *Driver) poolError(err error) error {
	if err == nil || errors.Is(err, storage.ErrNotFound) {
		return storage.Away("storage %s is not available: this node has no ZFS pool or dataset %s: import it with `zpool import`, or correct `pool` in storage.cfg", d.cfg.Name, d.cfg.Pool)
	}
	return err
}

// look returns the pool's dataset and then all that are directly in it.
func (d *Driver) look(ctx context.Context) ([]dataset, error) {
	all, err := d.get(ctx, d.cfg.Pool, "-r", "-d", "1")
	if err != nil || len(all) == 0 {
		return nil, d.poolError(err)
	}
	return all, nil
}

// find returns the dataset of one volume.
func (d *Driver) find(ctx context.Context, name string) (dataset, error) {
	all, err := d.get(ctx, d.full(name))
	if errors.Is(err, storage.ErrNotFound) {
		if _, err := d.pool(ctx); err != nil {
			return dataset{}, err
		}
	} else if err != nil {
		return dataset{}, err
	}
	if len(all) != 1 || !all[0].isVolume() {
		return dataset{}, d.noVolume(name)
	}
	return all[0], nil
}

func (d *Driver) noVolume(name string) error {
	return model.Errorf(storage.ErrNotFound, "volume %s:%s does not exist", d.cfg.Name, name)
}

func (d *Driver) full(name string) string { return d.cfg.Pool + "/" + name }

func (d *Driver) nameOf(x dataset) string { return strings.TrimPrefix(x.name, d.cfg.Pool+"/") }

// split takes a volume id apart and returns the name of its dataset in the pool.
func (d *Driver) split(volid string) (name string, err error) {
	name, _, err = storage.SplitBlock(d.cfg.Name, volid)
	return name, err
}

// volume is how the contract describes a dataset whose name split accepts.
func (d *Driver) volume(x dataset) storage.Volume {
	name := d.nameOf(x)
	v := storage.Volume{ID: d.cfg.Name + ":" + name, Format: storage.Raw, Size: x.size, Used: x.used, Content: storage.Images}
	_, v.VMID, _ = storage.SplitBlock(d.cfg.Name, v.ID)
	if base, _, clone := strings.Cut(strings.TrimPrefix(x.origin, d.cfg.Pool+"/"), "@"); clone && storage.IsBase(base) {
		v.Parent = d.cfg.Name + ":" + base
	}
	return v
}

// unshared refuses a volume that others are clones of.
func (d *Driver) unshared(ctx context.Context, name string) error {
	all, err := d.look(ctx)
	if err != nil {
		return err
	}
	for _, x := range all {
		if x.branch || !strings.HasPrefix(x.origin, d.full(name)+"@") {
			continue
		}
		if storage.IsPassing(d.nameOf(x)) {
			return model.Errorf(storage.ErrInUse, "volume %s:%s is being copied: retry when the copy has finished", d.cfg.Name, name)
		}
		return model.Errorf(storage.ErrInUse, "volume %s:%s is the base of %s: delete its linked clones first", d.cfg.Name, name, d.volume(x).ID)
	}
	return nil
}

// settling is how long something may look at a volume that has just been closed: udev does at each new zvol.
const settling = 5 * time.Second

// destroy removes a volume and its snapshots. ZFS itself refuses one that somebody opens in the meantime.
func (d *Driver) destroy(ctx context.Context, name string) error {
	ctx, cancel := lasting(ctx)
	defer cancel()
	all, err := d.get(ctx, d.full(name)) // find wants a volume that is whole
	if err != nil {
		return err
	}
	if err := d.layoutOf(all[0]).detach(ctx, all[0]); err != nil {
		return err
	}
	if err := d.abort(ctx, all[0]); err != nil {
		return err
	}
	if err := d.releaseBranches(ctx, name); err != nil {
		return err
	}
	err = d.whenFree(ctx, func() error {
		_, err := d.zfs(ctx, "destroy", "-r", d.full(name))
		return err
	})
	if err != nil || !all[0].branch || all[0].origin == "" {
		return err
	}
	return d.dropRetained(ctx, all[0].origin)
}

// detach sees to it that nobody has a volume open. ErrInUse.
func (d *Driver) detach(ctx context.Context, name string) error {
	all, err := d.get(ctx, d.full(name)) // find wants a volume that is whole
	if err != nil {
		return err
	}
	return d.layoutOf(all[0]).detach(ctx, all[0])
}

// clear destroys a volume that may not be there.
func (d *Driver) clear(ctx context.Context, name string) error {
	return unlessGone(d.destroy(ctx, name))
}

func unlessGone(err error) error {
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// whenFree repeats f for a while as long as something has the volume open.
func (d *Driver) whenFree(ctx context.Context, f func() error) error {
	for end := time.Now().Add(settling); ; {
		err := f()
		if !errors.Is(err, storage.ErrInUse) || time.Now().After(end) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(settling / 200):
		}
	}
}
