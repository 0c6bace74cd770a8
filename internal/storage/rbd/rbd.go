// Package rbd keeps guests' disks as images in a pool of a Ceph cluster, named as Proxmox VE does: "ceph:vm-100-disk-0".
//
// It drives the programs rbd, ceph and qemu-img, sets no cluster up (package ceph does), and does not decide who may write an
// image. Ceph itself lets two guests write one at once: what stops the second is the lease, and package fence/ceph.
//
// Invariants: an image has its final name only when it is whole; an image that somebody has open is neither deleted nor
// put back; no call waits longer than its context for a cluster that does not answer. Start reading with [New].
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
	"sauh.dev/sauh/internal/storage"
)

// Config is one such storage, as storage.cfg describes it.
type Config struct {
	Name      string // the storage's id
	Pool      string
	Namespace string // inside the pool; "" is none
	User      string // of Ceph, without "client."; "" is admin
	MonHost   string // the monitors' addresses; "" takes them from Conf
	Conf      string // "" is /etc/ceph/ceph.conf, or no file if MonHost is there
	Keyring   string // "" is where Ceph looks by itself
	// LateWrites: see storage.Features. What a node's kernel has of a frozen or dead QEMU's may arrive until Ceph refuses the node.
	LateWrites bool
	// Content lists what may be kept here, "images" for disks. nil allows that.
	Content []string
	// ContentOf tells the volumes of containers from those of VMs. It may be nil.
	ContentOf storage.ContentOf
	// Turns are for those who read one image. Drivers that live at once on a node share them; nil gives this one its own.
	Turns *storage.Turns
}

// Driver implements storage.Driver. It is safe for concurrent use, also with those of other nodes.
type Driver struct {
	cfg Config
	cluster
	naming chan struct{} // is full while a volume gets its number
}

var (
	_ storage.Driver      = (*Driver)(nil)
	_ storage.UseChecker  = (*Driver)(nil)
	_ storage.Snapshotter = (*Driver)(nil)
	_ storage.Resizer     = (*Driver)(nil)
	_ storage.Cloner      = (*Driver)(nil)
	_ storage.Copier      = (*Driver)(nil)
	_ storage.Sender      = (*Driver)(nil)
	_ storage.Formatter   = (*Driver)(nil)
	_ storage.Tried       = (*Driver)(nil)
	_ storage.Fileless    = (*Driver)(nil)
)

var (
	// cephName is of a pool, a namespace or a user: what needs no thought in an image's name, "pool/namespace/image@snapshot".
	cephName = regexp.MustCompile(`^[a-zA-Z0-9_.][a-zA-Z0-9_.-]*$`)
	monHosts = regexp.MustCompile(`^[a-zA-Z0-9_.:,\[\]/-]*$`)
)

// New checks the configuration. It does not speak to the cluster: one that is not there now may be there later.
func New(cfg Config) (*Driver, error) {
	if err := storage.CheckID(cfg.Name); err != nil {
		return nil, err
	}
	cfg.User = cmp.Or(cfg.User, adminUser)
	for param, name := range map[string]string{"pool": cfg.Pool, "namespace": cmp.Or(cfg.Namespace, "none"), "username": cfg.User} {
		if !cephName.MatchString(name) {
			return nil, model.Invalidf(param, "%q is not allowed: use letters, digits, '-', '_' and '.'", name)
		}
	}
	// Proxmox VE separates the addresses by blanks, commas or semicolons.
	cfg.MonHost = strings.Join(strings.FieldsFunc(cfg.MonHost, func(r rune) bool { return strings.ContainsRune(" ;,\t", r) }), ",")
	if !monHosts.MatchString(cfg.MonHost) {
		return nil, model.Invalidf("monhost", "%q is not a valid list of monitor addresses: use the form 10.0.0.1,10.0.0.2", cfg.MonHost)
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
	if cfg.Turns == nil {
		cfg.Turns = &storage.Turns{}
	}
	return &Driver{cfg: cfg, naming: make(chan struct{}, 1), cluster: cluster{user: cfg.User, conf: cfg.Conf, keyring: cfg.Keyring, monHost: cfg.MonHost}}, nil
}

// Features implements storage.Driver: every node sees the pool, and QEMU reaches it through librbd.
func (d *Driver) Features() storage.Features {
	return storage.Features{Shared: true, LateWrites: d.cfg.LateWrites, UserSpace: true}
}

// Formats implements storage.Formatter.
func (d *Driver) Formats() []storage.Format { return []storage.Format{storage.Raw} }

// Pill is always "": there are no files.
func (d *Driver) Pill(string) string { return "" }

// HasNoFiles implements storage.Fileless.
func (d *Driver) HasNoFiles() {}

// Capacity is that of the pool: what its copies leave room for, or its quota.
func (d *Driver) Capacity(ctx context.Context) (storage.Capacity, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for retry := false; ; retry = true {
		c, known, err := d.count(ctx)
		if !known && err == nil {
			err = d.hasPool(ctx)
		}
		if retry && !known && ctx.Err() != nil {
			return c, &sentence{storage.Away("storage %s is not available: Ceph reports no valid capacity for pool %s; "+
				"check its managers and OSDs with `ceph status`", d.cfg.Name, d.cfg.Pool), ctx.Err()}
		}
		if known || err != nil {
			return c, err
		}
		select { // Ceph's manager has valid figures in a moment
		case <-ctx.Done():
		case <-time.After(recount):
		}
	}
}

// recount is the pause before a new pool is asked about again.
const recount = 300 * time.Millisecond

// count asks how much the pool has; known is false if Ceph's manager has no valid figures for such a pool.
func (d *Driver) count(ctx context.Context) (c storage.Capacity, known bool, err error) {
	out, err := d.ceph(ctx, "df", "detail")
	if err != nil {
		return c, false, d.translate(err)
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

// hasPool says that there is no such pool, if that is so.
func (d *Driver) hasPool(ctx context.Context) error {
	out, err := d.ceph(ctx, "osd", "pool", "ls")
	if err != nil {
		return d.translate(err)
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

// fits refuses what has no room. It must, since a full cluster stops writes and says nothing until there is room again.
func (d *Driver) fits(ctx context.Context, size int64) error {
	c, err := d.Capacity(ctx)
	if err == nil && size > c.Available {
		err = model.Errorf(storage.ErrNoSpace, "not enough free space on storage %s: %s required, %s available; delete volumes or use another storage",
			d.cfg.Name, units.FormatBytes(size), units.FormatBytes(c.Available))
	}
	return err
}

// File returns what QEMU and qemu-img open.
func (d *Driver) File(ctx context.Context, volid string) (string, storage.Format, error) {
	disk, err := d.split(volid)
	if err != nil {
		return "", "", err
	}
	if _, err := d.info(ctx, disk); err != nil {
		return "", "", err
	}
	return d.image(disk, "").file(), storage.Raw, nil
}

// Identity implements storage.Identifier.
func (d *Driver) Identity(ctx context.Context, volid string) (string, error) {
	disk, err := d.split(volid)
	if err != nil {
		return "", err
	}
	x, err := d.info(ctx, disk)
	return x.ID, err
}

// CheckUnused asks who watches the image, as everybody does who may write it, and whether it has clones.
func (d *Driver) CheckUnused(ctx context.Context, volid string) error {
	disk, err := d.split(volid)
	if err != nil {
		return err
	}
	if err := d.unused(ctx, d.image(disk, "")); err != nil {
		return err
	}
	return d.unshared(ctx, volid, disk)
}

// Watched reports whether anybody has an image open who may write it, as each client of Ceph does that is well.
func (d *Driver) Watched(ctx context.Context, volid string) (bool, error) {
	disk, err := d.split(volid)
	if err == nil {
		err = d.unused(ctx, d.image(disk, ""))
	}
	if errors.Is(err, storage.ErrInUse) {
		return true, nil
	}
	return false, err
}

// unshared refuses an image that has clones. rbd itself would not keep them from losing its snapshots, unless they are of the old kind, which needs protected ones.
func (d *Driver) unshared(ctx context.Context, volid, disk string) error {
	var clones []struct {
		Image string
		Trash bool
	}
	if err := d.ask(ctx, volid, &clones, "children", "--all", d.image(disk, "").spec()); err != nil {
		return err
	}
	for _, c := range clones {
		if !c.Trash {
			return model.Errorf(storage.ErrInUse, "volume %s is the base of %s: delete its linked clones first", volid, c.Image)
		}
	}
	if len(clones) > 0 {
		return model.Errorf(storage.ErrInUse, "volume %s is the base of %s, which is in the Ceph trash: retry after it has been removed", volid, clones[0].Image)
	}
	return nil
}

// reading waits until no other copy of an image is made: QEMU watches also what it only reads, as if it wrote.
func (d *Driver) reading(ctx context.Context, of image) (done func(), err error) {
	done, err = d.cfg.Turns.Take(ctx, of.file())
	return done, d.translate(err)
}
