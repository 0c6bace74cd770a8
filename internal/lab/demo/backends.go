package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/lab/provision"
)

// backend is a storage that is compared.
type backend struct {
	name, title string
	kind        string // in storage.cfg
	goodFor     string
	missing     string            // what of it cannot be measured like the others, and why
	words       map[string]string // what there is to say where another one has a figure, by the key of the measure
	storage     string            // its name in the cluster
	format      string            // of disks on it
	daemons     []string          // its processes
	measure     func(*comparison, context.Context, backend, map[string]float64) error
	// prepare sets it up and adds it, for bySauh. It ends with the room.
	prepare func(*comparison, context.Context) error
	// replicated says that the nodes copy the guest's disk to one another, by a schedule.
	replicated bool
	// survives says that guests on it start elsewhere when their node is lost.
	survives bool
	// last: nothing follows, and the guest's disk stays there.
	last bool
}

// backends in the order in which they are measured: Ceph's daemons would take processor time from those after it, and it loses a node.
func backends() []backend {
	return []backend{
		{
			name: "local", title: "local", kind: "dir", storage: "own", format: "qcow2", measure: (*comparison).bySauh, prepare: (*comparison).startLocal,
			goodFor: "Guests that can be down for as long as their node is. They access the disk directly. Migration to " +
				"another node copies the whole disk.",
			words: map[string]string{"copy_s": "no replica", "failover_s": "only when the node returns", "lost": "everything"},
		},
		{
			name: "zfs", title: "ZFS", kind: "zfspool", storage: "tank", format: "raw", measure: (*comparison).bySauh, prepare: (*comparison).startZFS,
			daemons: []string{"zfs-fuse"}, replicated: true, survives: true,
			goodFor: "Instant local snapshots and scheduled replication to other nodes. After a node failure, guests " +
				"restart from the latest replica, and writes since the last sync are lost. This benchmark syncs every 10 s.",
		},
		{
			name: "nfs", title: "NFS", kind: "nfs", storage: "vms", format: "qcow2", measure: (*comparison).bySauh, prepare: (*comparison).startNFS,
			daemons: []string{"ganesha.nfsd", "rpcbind"}, survives: true,
			goodFor: "Three nodes and a NAS, when Ceph would be excessive. Guests restart on another node after a node " +
				"failure, but all of them stall while the server is unavailable.",
			words: map[string]string{"copy_s": "on the server"},
		},
		{
			name: "ceph", title: "Ceph", kind: "rbd", storage: "fast", format: "raw", measure: (*comparison).bySauh, prepare: (*comparison).startCeph,
			daemons: []string{"ceph-mon", "ceph-mgr", "ceph-osd"}, survives: true, last: true,
			goodFor: "Guests that must survive the failure of any node or disk without losing a write. Every write " +
				"crosses the network to all replicas, and the daemons use memory and CPU on every node.",
			words: map[string]string{"copy_s": "synchronous"},
		},
	}
}

func (c *comparison) startLocal(ctx context.Context) error {
	for _, n := range c.run.Nodes {
		if _, err := c.output(ctx, n, "mkdir", "-p", "/var/lib/sauh/own"); err != nil {
			return err
		}
	}
	_, err := c.output(ctx, c.home, "sauh", "storage", "add", "dir", "own", "--path", "/var/lib/sauh/own")
	return err
}

func (c *comparison) startZFS(ctx context.Context) error {
	if err := needs("zfs-fuse", "zfs-fuse"); err != nil {
		if _, real := exec.LookPath("zfs"); real == nil {
			return errors.New("lab nodes require zfs-fuse, whose package would replace this machine's OpenZFS: exclude ZFS with --only")
		}
		return err
	}
	for _, n := range c.run.Nodes {
		if err := c.startPool(ctx, n); err != nil {
			return err
		}
	}
	_, err := c.output(ctx, c.home, "sauh", "storage", "add", "zfspool", "tank", "--pool", "tank")
	return err
}

func (c *comparison) startPool(ctx context.Context, node string) error {
	_, err := c.output(ctx, node, "sh", "-c", provision.ZFSScript)
	return err
}

// needs says which package has a program that is not there.
func needs(program, pkg string) error {
	if _, err := exec.LookPath(program); err != nil {
		return fmt.Errorf("%s is not installed: run `apt-get install %s`, or exclude this storage with --only", program, pkg)
	}
	return nil
}

// cephLimit: from nothing until healthy takes 20 to 30 s.
const cephLimit = 2 * time.Minute

func (c *comparison) startCeph(ctx context.Context) error {
	if err := errors.Join(needs("ceph-osd", "ceph-osd"), needs("ceph-mon", "ceph-mon"), needs("ceph-mgr", "ceph-mgr"), needs("rbd", "ceph-common")); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, cephLimit)
	defer cancel()
	if _, err := c.output(ctx, c.home, "sauh", "ceph", "setup", "--osd", "/var/lib/ceph/disk", "--osd-size", "4G", "--small", "--pool", "fast"); err != nil {
		return err
	}
	return c.fenceByCeph(ctx)
}

// fenceByCeph has Ceph refuse a node that is lost, so that its guests need not wait for the end of its lease.
func (c *comparison) fenceByCeph(ctx context.Context) error {
	on := c.machines.on(c.home)
	if err := on.SetFenceMethod(ctx, "ceph", "blocklist", api.Edit{Set: map[string]string{"storages": "fast"}}, ""); err != nil {
		return err
	}
	return await(ctx, "the Ceph fence method test", cephLimit, 500*time.Millisecond, func(ctx context.Context) error {
		return provision.CheckFenceDevices(ctx, on, len(c.run.Nodes))
	})
}

// output runs a program in a node, or in the room itself, and returns what it prints.
func (d *demo) output(ctx context.Context, node string, args ...string) ([]byte, error) {
	cmd := d.room.Exec(ctx, node, args...)
	var said bytes.Buffer
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		return out, fmt.Errorf("%s on %s: %w: %s", args[0], node, err, bytes.TrimSpace(said.Bytes()))
	}
	return out, nil
}
