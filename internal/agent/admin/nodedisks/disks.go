// Package nodedisks creates and removes ZFS pools, volume groups and file systems on the unused disks of this node.
//
// It does not manage volumes (the storage drivers do) or Ceph OSDs.
//
// Invariant: it writes only to unused devices from the node's disk list. A request is checked before its task starts,
// so that the user gets the error at once, and again in the task, which excludes other disk tasks. Start reading at
// [Disks.CreateDiskPool] and [Disks.checkIdle].
package nodedisks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

const (
	// queryTimeout bounds a request. It allows for a disk that has to spin up.
	queryTimeout = 45 * time.Second
	// wipeBytes at each end of a disk cover the labels of ZFS, LVM, Ceph and MD RAID, and both copies of a GPT.
	wipeBytes = 16 << 20
)

// Deps are the dependencies of [Disks].
type Deps struct {
	Node     string
	Tasks    *task.List
	Storages *storages.Service
}

// Disks implements api.NodeDisks.
type Disks struct {
	Deps
	changing chan struct{} // holds a value while a task changes disks

	// Tests replace these.
	list   func(context.Context) ([]api.BlockDevice, error)
	output func(ctx context.Context, argv ...string) ([]byte, error)
	root   string // is prepended to the paths of mount units, directories and Ceph's data

	watchDevice func(ctx context.Context, path string) (stop func())
}

// New returns the disks of this node.
func New(d Deps) *Disks {
	return &Disks{
		Deps: d, changing: make(chan struct{}, 1), list: hostinfo.Settings{}.BlockDevices, output: sys.Output,
		root:        "/",
		watchDevice: storage.WatchDevice,
	}
}

// step does the work of a task.
type step func(ctx context.Context, t *task.Task) error

// start runs a change as a task. plan checks the request and returns the work; it changes nothing.
func (d *Disks) start(ctx context.Context, typ, id string, plan func(context.Context) (step, error)) (string, error) {
	checkCtx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if _, err := plan(checkCtx); err != nil {
		return "", err
	}
	return d.Tasks.Start(ctx, typ, id, func(ctx context.Context, t *task.Task) error {
		select {
		case d.changing <- struct{}{}:
			defer func() { <-d.changing }()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		// Run the work in a context that a cancellation does not end, because an interrupted program would leave a
		// half-created pool. Steps check for cancellation with cancelled.
		return storage.RunWithStallTimeout(context.WithValue(t.Stopping(), taskKey{},
			ctx), func(workCtx context.Context) error {
			work, err := plan(workCtx)
			if err = cmp.Or(err, cancelled(workCtx)); err != nil {
				return err
			}
			return work(workCtx, t)
		})
	})
}

type taskKey struct{}

// cancelled returns an error if the task that started a step was cancelled. Steps call it where they can stop cleanly.
func cancelled(step context.Context) error {
	if ctx, ok := step.Value(taskKey{}).(context.Context); ok {
		return context.Cause(ctx)
	}
	return nil
}

// watch counts the writes and discards on devices as progress, until stop is called. mkfs and zpool discard whole
// devices in ioctls, which the I/O counters of their processes do not show.
func (d *Disks) watch(ctx context.Context, devices ...string) (stop func()) {
	var stops []func()
	for _, device := range devices {
		stops = append(stops, d.watchDevice(ctx, device))
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// query runs a program that changes nothing.
func (d *Disks) query(ctx context.Context, argv ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	out, err := d.output(ctx, argv...)
	storage.ResetStallTimeout(ctx)
	return string(out), d.explain(argv[0], err)
}

// run logs and runs a program that changes something.
func (d *Disks) run(ctx context.Context, t *task.Task, argv ...string) error {
	t.Logf("# %s", strings.Join(argv, " "))
	_, err := d.output(ctx, argv...)
	storage.ResetStallTimeout(ctx)
	return d.explain(argv[0], err)
}

// explain adds the Debian package of a missing program to err. The result still matches sys.ErrNoProgram.
func (d *Disks) explain(program string, err error) error {
	if !errors.Is(err, sys.ErrNoProgram) {
		return err
	}
	packages := map[string]string{
		"zpool": "zfsutils-linux", "zfs": "zfsutils-linux", "lvm": "lvm2", "sgdisk": "gdisk",
		"smartctl":  "smartmontools",
		"mkfs.ext4": "e2fsprogs", "mkfs.xfs": "xfsprogs",
	}
	if packages[program] == "" {
		return err
	}
	return model.Errorf(sys.ErrNoProgram, "%s is not installed on node %s: run `apt install %s` there",
		program, d.Node, packages[program])
}

// ignoreMissingProgram drops the error of a program that is not installed, so that the caller returns an empty list.
func ignoreMissingProgram(err error) error {
	if errors.Is(err, sys.ErrNoProgram) {
		return nil
	}
	return err
}

// WipeDisk implements api.NodeDisks.
func (d *Disks) WipeDisk(ctx context.Context, disk string) (string, error) {
	return d.start(ctx, "wipedisk", path.Base(disk), func(ctx context.Context) (step, error) {
		dev, err := d.idleDevice(ctx, "disk", disk)
		return func(ctx context.Context, t *task.Task) error { return d.wipe(ctx, t, dev) }, err
	})
}

// wipe erases a device that the caller has found idle. Partitions come first: their signatures would reappear with a
// new partition at the same place.
func (d *Disks) wipe(ctx context.Context, t *task.Task, dev api.BlockDevice) error {
	for _, part := range dev.Partitions {
		if err := d.wipe(ctx, t, part); err != nil {
			return err
		}
	}
	if dev.Use == hostinfo.UseExtended { // it has no data of its own, and cannot be opened like a device
		return nil
	}
	if err := d.run(ctx, t, "wipefs", "--all", dev.Path); err != nil {
		return err
	}
	if err := sys.ZeroDiskEnds(dev.Path, wipeBytes); err != nil {
		return fmt.Errorf("wipe %s: %w", dev.Path, err)
	}
	return nil
}

var uuidForm = regexp.MustCompile(`^[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}$`)

// InitGPT implements api.NodeDisks.
func (d *Disks) InitGPT(ctx context.Context, disk, uuid string) (string, error) {
	if uuid == "" {
		uuid = "R" // sgdisk's word for a random one
	} else if !uuidForm.MatchString(uuid) {
		return "", model.Invalidf("uuid", "%q is not a UUID: use the form 01234567-89ab-cdef-0123-456789abcdef", uuid)
	}
	return d.start(ctx, "diskinit", path.Base(disk), func(ctx context.Context) (step, error) {
		dev, err := d.emptyDevice(ctx, "disk", disk)
		if err == nil && dev.Parent != "" {
			err = model.Invalidf("disk", "%s is a partition: specify a whole disk", disk)
		}
		return func(ctx context.Context, t *task.Task) error {
			return d.run(ctx, t, "sgdisk", "--clear", "--mbrtogpt", "--disk-guid="+uuid, dev.Path)
		}, err
	})
}
