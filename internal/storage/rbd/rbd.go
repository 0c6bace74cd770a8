// Package rbd stores guests' disks as images in a Ceph pool, with Proxmox VE's names: "ceph:vm-100-disk-0".
//
// It runs rbd, ceph and qemu-img. It does not set up a cluster (package ceph does), and does not decide which node may
// write an image. Ceph itself allows two concurrent writers; HA fencing and Ceph's blocklist prevent that.
//
// Invariants: an image gets its final name only when it is complete; an open image is neither deleted nor rolled back;
// no call outlasts its context on an unresponsive cluster. Start reading with [New].
package rbd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// Config is one RBD storage, as storage.cfg describes it.
type Config struct {
	Name      string // the storage's ID
	Pool      string
	Namespace string // inside the pool; "" is none
	User      string // Ceph user, without "client."; "" is admin
	MonHost   string // the monitors' addresses; "" takes them from Conf
	Conf      string // "" is /etc/ceph/ceph.conf, or no file if MonHost is set
	Keyring   string // "" uses Ceph's search path
	// LateWrites means that writes may still reach Ceph after their guest was frozen or killed: data that the kernel
	// has queued may arrive until Ceph blocklists the node. See storage.Features.
	LateWrites bool
	// Content lists the allowed content types; disks need "images". nil allows images.
	Content []string
	// ContentOf distinguishes the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Locks serializes the readers of an image. All drivers on a node share it; if it is nil, the driver gets its own.
	Locks *storage.KeyedMutex
}

// Driver implements storage.Driver. It is safe for concurrent use, also with those of other nodes.
type Driver struct {
	cfg Config
	cluster
	namingSem chan struct{} // semaphore, held while a volume gets its number
}

var (
	_ storage.Driver        = (*Driver)(nil)
	_ storage.UseChecker    = (*Driver)(nil)
	_ storage.Snapshotter   = (*Driver)(nil)
	_ storage.Resizer       = (*Driver)(nil)
	_ storage.Cloner        = (*Driver)(nil)
	_ storage.Copier        = (*Driver)(nil)
	_ storage.Sender        = (*Driver)(nil)
	_ storage.Formatter     = (*Driver)(nil)
	_ storage.WriteChecker  = (*Driver)(nil)
	_ storage.Fileless      = (*Driver)(nil)
	_ storage.ClientTracker = (*Driver)(nil)
)

var (
	// cephName matches the names of pools, namespaces and users that need no escaping in
	// "pool/namespace/image@snapshot".
	cephName = regexp.MustCompile(`^[a-zA-Z0-9_.][a-zA-Z0-9_.-]*$`)
	monHosts = regexp.MustCompile(`^[a-zA-Z0-9_.:,\[\]/-]*$`)
)

// New validates the configuration. It does not contact the cluster, which may become available later.
func New(cfg Config) (*Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	cfg.User = cmp.Or(cfg.User, adminUser)
	for param, name := range map[string]string{
		"pool": cfg.Pool, "namespace": cmp.Or(cfg.Namespace, "none"), "username": cfg.User,
	} {
		if !cephName.MatchString(name) {
			return nil, model.Invalidf(param, "%q is not allowed: use letters, digits, '-', '_' and '.'", name)
		}
	}
	// Proxmox VE separates the addresses by blanks, commas or semicolons.
	cfg.MonHost = strings.Join(strings.FieldsFunc(cfg.MonHost, func(r rune) bool {
		return strings.ContainsRune(" ;,\t", r)
	}), ",")
	if !monHosts.MatchString(cfg.MonHost) {
		return nil, model.Invalidf("monhost",
			"%q is not a valid list of monitor addresses: use the form 10.0.0.1,10.0.0.2", cfg.MonHost)
	}
	if strings.ContainsAny(cfg.Conf+cfg.Keyring, "\n\x00") {
		return nil, model.Invalidf("keyring", "the path must not contain a line break")
	}
	if cfg.Conf == "" {
		cfg.Conf = "/etc/ceph/ceph.conf"
		if cfg.MonHost != "" {
			cfg.Conf = "/dev/null"
		}
	}
	if cfg.Locks == nil {
		cfg.Locks = &storage.KeyedMutex{}
	}
	return &Driver{
		cfg: cfg, namingSem: make(chan struct{}, 1), user: cfg.User, conf: cfg.Conf, keyring: cfg.Keyring,
		monHost: cfg.MonHost,
	}, nil
}

// Features implements storage.Driver: every node sees the pool, and QEMU reaches it through librbd.
func (d *Driver) Features() storage.Features {
	return storage.Features{Shared: true, LateWrites: d.cfg.LateWrites, UserSpace: true}
}

// Formats implements storage.Formatter.
func (d *Driver) Formats() []storage.Format { return []storage.Format{storage.Raw} }

// FenceMarkerPath returns "". A fence marker is a file that tells a node to fence itself, and a pool has no files.
func (d *Driver) FenceMarkerPath(string) string { return "" }

// HasNoFiles implements storage.Fileless.
func (d *Driver) HasNoFiles() {}

// Capacity returns the pool's usable capacity after replication, limited by its quota.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	for retry := false; ; retry = true {
		c, known, err := d.queryCapacity(ctx)
		if !known && err == nil {
			err = d.checkPool(ctx)
		}
		if retry && !known && ctx.Err() != nil {
			return c, &userError{
				storage.Unreachablef("storage %s is not available: Ceph reports no valid capacity for pool %s; "+
					"check its managers and OSDs with `ceph status`", d.cfg.Name, d.cfg.Pool), ctx.Err(),
			}
		}
		if known || err != nil {
			return c, err
		}
		wait.Sleep(ctx, capacityRetryInterval) // the manager will have valid figures shortly
	}
}

// capacityRetryInterval is the pause between queries for the capacity of a new pool.
const capacityRetryInterval = 300 * time.Millisecond

// queryCapacity queries the pool's capacity. known is false if the Ceph manager has no valid figures for it.
func (d *Driver) queryCapacity(ctx context.Context) (c storage.Capacity, known bool, err error) {
	out, err := d.ceph(ctx, "df", "detail")
	if err != nil {
		return c, false, d.storageError(err)
	}
	var df struct {
		Pools []struct {
			Name  string
			Stats struct {
				Stored int64
				Free   uint64 `json:"max_avail"`
				Quota  int64  `json:"quota_bytes"`
			}
		}
	}
	if err := json.Unmarshal(out, &df); err != nil {
		return c, false, d.unavailable("parse the output of `ceph df`: " + err.Error())
	}
	for _, p := range df.Pools {
		if p.Name != d.cfg.Pool {
			continue
		}
		// Ceph divides both by the share of replicas that are not degraded, which can be negative for a moment after
		// an OSD has restarted. It prints max_avail as unsigned nevertheless.
		if p.Stats.Free > math.MaxInt64 || p.Stats.Stored < 0 {
			break
		}
		free := int64(p.Stats.Free)
		if p.Stats.Quota > 0 {
			free = max(0, min(free, p.Stats.Quota-p.Stats.Stored))
		}
		return storage.Capacity{Total: p.Stats.Stored + free, Used: p.Stats.Stored, Available: free}, true, nil
	}
	return c, false, nil
}

// checkPool returns an error if the pool does not exist.
func (d *Driver) checkPool(ctx context.Context) error {
	out, err := d.ceph(ctx, "osd", "pool", "ls")
	if err != nil {
		return d.storageError(err)
	}
	var pools []string
	if err := json.Unmarshal(out, &pools); err != nil {
		return d.unavailable("parse the output of `ceph osd pool ls`: " + err.Error())
	}
	if !slices.Contains(pools, d.cfg.Pool) {
		return d.noPool()
	}
	return nil
}

// checkSpace rejects a size that exceeds the free space. The check is essential, because a full cluster blocks writes
// without an error.
func (d *Driver) checkSpace(ctx context.Context, size int64) error {
	c, err := d.Capacity(ctx)
	if err == nil && size > c.Available {
		err = model.Errorf(storage.ErrNoSpace,
			"not enough free space on storage %s: %s required, %s available; delete volumes or use another storage",
			d.cfg.Name, units.FormatBytes(size), units.FormatBytes(c.Available))
	}
	return err
}

// Lookup implements storage.Driver.
func (d *Driver) Lookup(ctx context.Context, volid string) (storage.Format, error) {
	a, err := d.Attach(ctx, volid) // which acquires nothing
	return a.Format, err
}

// Attach implements storage.Driver.
func (d *Driver) Attach(ctx context.Context, volid string) (storage.Attachment, error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return storage.Attachment{}, err
	}
	if _, err := d.info(ctx, disk); err != nil {
		return storage.Attachment{}, err
	}
	return storage.Attachment{Kind: storage.KindClient, Path: d.image(disk, "").file(), Format: storage.Raw}, nil
}

// Detach implements storage.Driver. The connection belongs to QEMU, and ends with it.
func (d *Driver) Detach(context.Context, string, time.Time) error { return nil }

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	disk, err := d.imageName(volid)
	if err != nil {
		return "", err
	}
	x, err := d.info(ctx, disk)
	return x.ID, err
}

// CheckUnused checks that the image has no watchers, which every potential writer is, and no clones.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	disk, err := d.imageName(volid)
	if err != nil {
		return err
	}
	if err := d.checkUnwatched(ctx, d.image(disk, "")); err != nil {
		return err
	}
	return d.checkNoClones(ctx, volid, disk)
}

// Watched implements storage.ClientTracker. It looks for an RBD watcher.
func (d *Driver) Watched(ctx context.Context, volid string) (bool, error) {
	disk, err := d.imageName(volid)
	if err == nil {
		err = d.checkUnwatched(ctx, d.image(disk, ""))
	}
	if errors.Is(err, storage.ErrInUse) {
		return true, nil
	}
	return false, err
}

// checkNoClones rejects an image that has clones. rbd itself only protects the snapshots of v1 clones from deletion.
func (d *Driver) checkNoClones(ctx context.Context, volid, disk string) error {
	var clones []struct {
		Image string
		Trash bool
	}
	if err := d.query(ctx, volid, &clones, "children", "--all", d.image(disk, "").spec()); err != nil {
		return err
	}
	for _, c := range clones {
		if !c.Trash {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first",
				volid, c.Image)
		}
	}
	if len(clones) > 0 {
		return model.Errorf(storage.ErrInUse,
			"volume %s is the base of %s, which is in the Ceph trash: retry after it has been removed",
			volid, clones[0].Image)
	}
	return nil
}

// lockForReading waits until no other copy reads the image. QEMU also watches an image that it only reads, and so looks
// like a writer.
func (d *Driver) lockForReading(ctx context.Context, of image) (done func(), err error) {
	done, err = d.cfg.Locks.Acquire(ctx, of.file())
	return done, d.storageError(err)
}
