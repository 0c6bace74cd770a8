package zfs

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// Volume names after "<storage>:", as in Proxmox VE, and their datasets in the pool tank:
//
//	vm-100-disk-0                  tank/vm-100-disk-0
//	base-100-disk-0                tank/base-100-disk-0; clones originate from its snapshot @__base__
//	base-100-disk-0/vm-101-disk-0  tank/vm-101-disk-0; accepted, but printed without the base
//
// The names of subvolumes have subvol and basevol in place of vm and base.

const (
	// sizeProperty holds the size of a file-based disk, so that it is known while the dataset is unmounted.
	sizeProperty = "sauh:size"
	// idProperty holds a snapshot's ID, which is unique and the same on every node.
	idProperty = "sauh:id"
	// replicaProperty is "on" for a replica. The readonly property only reflects how a dataset is mounted.
	replicaProperty = "sauh:replica"
	// nameProperty holds the original name of a replica that has a temporary name while it is being replaced.
	nameProperty = "sauh:name"
	// branchProperty is "on" for a guest's old disk that was set aside after a failover, and may be a clone of its
	// successor.
	branchProperty = "sauh:branch"
)

// dataset holds the ZFS properties of a dataset.
type dataset struct {
	name            string // "tank/vm-100-disk-0"
	zvol            bool
	size            int64 // virtual size; 0 if the dataset is not a disk
	quota           int64 // refquota; 0 if there is none
	used, available int64
	origin          string // origin snapshot of a clone; "" otherwise
	mountpoint      string
	mounted         bool
	replica         bool
	branch          bool
	unreserved      bool   // unreservedProperty
	originalName    string // nameProperty
	resumeToken     string // resume token of an interrupted receive
	encrypted       bool
	uncompressed    bool
	keyUnavailable  bool // its encryption key is not loaded
}

func (x dataset) isVolume() bool { return x.size > 0 || x.isSubvolume() }

// The properties that set parses. zfs-fuse lacks openZFSProperties.
const (
	datasetProperties = "type,volsize," + sizeProperty + ",used,available,origin,mountpoint,mounted," +
		replicaProperty + "," + nameProperty + "," + branchProperty + ",refquota"
	openZFSProperties = ",encryption,keystatus,receive_resume_token,compression," + unreservedProperty
)

func (x *dataset) set(property, value string) {
	if value == "-" {
		return
	}
	number, _ := strconv.ParseInt(value, 10, 64) // -p prints exact numbers
	switch property {
	case "type":
		x.zvol = value == "volume"
	case "volsize", sizeProperty:
		x.size = number
	case "refquota":
		x.quota = number
	case unreservedProperty:
		x.unreserved = value == "on"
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
		x.originalName = value
	case "encryption":
		x.encrypted = value != "off"
	case "compression":
		x.uncompressed = value == "off"
	case "keystatus":
		x.keyUnavailable = value == "unavailable"
	case "receive_resume_token":
		x.resumeToken = value
	}
}

// get queries a dataset, or several; options are those of `zfs get`.
func (d *Driver) get(ctx context.Context, name string, options ...string) ([]dataset, error) {
	supported, err := d.isOpenZFS(ctx)
	if err != nil {
		return nil, err
	}
	properties := datasetProperties
	if supported {
		properties += openZFSProperties
	}
	out, err := d.zfs(ctx,
		append(append([]string{"get", "-Hp", "-o", "name,property,value"}, options...), properties, name)...)
	if err != nil {
		return nil, err
	}
	var all []dataset
	for line := range strings.Lines(out) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(f) != 3 {
			return nil, model.Errorf(storage.ErrUnavailable, "storage %s: cannot parse the output of `zfs get`: %q",
				d.cfg.Name, line)
		}
		if len(all) == 0 || all[len(all)-1].name != f[0] {
			all = append(all, dataset{name: f[0]})
		}
		all[len(all)-1].set(f[1], f[2])
	}
	return all, nil
}

// pool returns the dataset that contains the volumes.
func (d *Driver) pool(ctx context.Context) (dataset, error) {
	all, err := d.get(ctx, d.cfg.Pool)
	if err != nil || len(all) != 1 {
		return dataset{}, d.poolError(err)
	}
	return all[0], nil
}

func (d *Driver) poolError(err error) error {
	if err == nil || errors.Is(err, storage.ErrNotFound) {
		return storage.Unreachablef("storage %s is not available: this node has no ZFS pool or dataset %s: "+
			"import it with `zpool import`, or correct `pool` in storage.cfg", d.cfg.Name, d.cfg.Pool)
	}
	return err
}

// listDatasets returns the pool's dataset, followed by its direct children.
func (d *Driver) listDatasets(ctx context.Context) ([]dataset, error) {
	all, err := d.get(ctx, d.cfg.Pool, "-r", "-d", "1")
	if err != nil || len(all) == 0 {
		return nil, d.poolError(err)
	}
	return all, nil
}

// find returns the dataset of one volume.
func (d *Driver) find(ctx context.Context, name string) (dataset, error) {
	all, err := d.get(ctx, d.fullName(name))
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

func (d *Driver) fullName(name string) string { return d.cfg.Pool + "/" + name }

func (d *Driver) nameOf(x dataset) string { return strings.TrimPrefix(x.name, d.cfg.Pool+"/") }

// datasetName returns the dataset name, relative to the pool, in a volume ID.
func (d *Driver) datasetName(volid string) (name string, err error) {
	name, _, err = storage.SplitBlock(d.cfg.Name, volid)
	return name, err
}

// volume converts a dataset whose name is that of a valid volume.
func (d *Driver) volume(x dataset) storage.Volume {
	name := d.nameOf(x)
	v := storage.Volume{
		ID: d.cfg.Name + ":" + name, Format: x.format(), Size: x.volumeSize(), Used: x.used, Content: storage.Images,
	}
	_, v.VMID, _ = storage.SplitBlock(d.cfg.Name, v.ID)
	if base, _, clone := strings.Cut(strings.TrimPrefix(x.origin, d.cfg.Pool+"/"), "@"); clone && storage.IsBase(base) {
		v.Parent = d.cfg.Name + ":" + base
	}
	return v
}

// checkNoClones rejects a volume that has clones.
func (d *Driver) checkNoClones(ctx context.Context, name string) error {
	all, err := d.listDatasets(ctx)
	if err != nil {
		return err
	}
	for _, x := range all {
		ofView := strings.HasPrefix(d.nameOf(x), viewClonePrefix)
		if x.branch || ofView || !strings.HasPrefix(x.origin, d.fullName(name)+"@") {
			continue
		}
		if storage.IsTempName(d.nameOf(x)) {
			return model.Errorf(storage.ErrInUse, "volume %s:%s is being copied: retry when the copy has finished",
				d.cfg.Name, name)
		}
		return model.Errorf(storage.ErrInUse, "volume %s:%s is the base of %s: delete its linked clones first",
			d.cfg.Name, name, d.volume(x).ID)
	}
	return nil
}

// busyTimeout is how long a volume may stay busy after it was closed. For example, udev opens each new zvol.
const busyTimeout = 5 * time.Second

// destroy removes a volume and its snapshots. ZFS itself refuses if the volume is opened meanwhile.
func (d *Driver) destroy(ctx context.Context, name string) error {
	ctx, cancel := uninterruptible(ctx)
	defer cancel()
	all, err := d.get(ctx, d.fullName(name)) // find would reject an incomplete volume
	if err != nil {
		return err
	}
	if err := d.layoutOf(all[0]).detach(ctx, all[0]); err != nil {
		return err
	}
	if err := d.abortReceive(ctx, all[0]); err != nil {
		return err
	}
	if err := d.releaseBranches(ctx, name); err != nil {
		return err
	}
	err = d.retryWhileBusy(ctx, func() error {
		_, err := d.zfs(ctx, "destroy", "-r", d.fullName(name))
		return err
	})
	if err != nil || !all[0].branch || all[0].origin == "" {
		return err
	}
	return d.dropRetained(ctx, all[0].origin)
}

// detach ensures that no process has a volume open. Errors: ErrInUse.
func (d *Driver) detach(ctx context.Context, name string) error {
	all, err := d.get(ctx, d.fullName(name)) // find would reject an incomplete volume
	if err != nil {
		return err
	}
	return d.layoutOf(all[0]).detach(ctx, all[0])
}

// destroyIfExists destroys a volume if it exists.
func (d *Driver) destroyIfExists(ctx context.Context, name string) error {
	return ignoreNotFound(d.destroy(ctx, name))
}

func ignoreNotFound(err error) error {
	if errors.Is(err, storage.ErrNotFound) {
		return nil
	}
	return err
}

// retryWhileBusy retries f for up to busyTimeout while it returns ErrInUse.
func (d *Driver) retryWhileBusy(ctx context.Context, f func() error) (err error) {
	wait.Retry(ctx, busyTimeout, busyTimeout/200, func() bool {
		err = f()
		return errors.Is(err, storage.ErrInUse)
	})
	return err
}
