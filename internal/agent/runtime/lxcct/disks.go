package lxcct

import (
	"cmp"
	"context"
	"os"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ct/rootfs"
	"sauh.dev/sauh/internal/storage"
)

// Disks implements disks.Containers, and the container operations that migrations need.
type Disks struct {
	*Runtime
	Storages  *storages.Service
	Processes *guest.Table
}

var _ disks.Containers = Disks{}

// Running implements disks.Containers.
func (d Disks) Running(id model.VMID) disks.Container {
	if c := Of(d.Processes.Get(id)); c != nil {
		return diskContainer{c}
	}
	return nil
}

// CheckStorage implements disks.Containers.
func (d Disks) CheckStorage(name string) error {
	set, err := d.Storages.Cached()
	if err != nil {
		return err
	}
	return set.Accepts(name, storage.RootDir)
}

func (d Disks) image(ctx context.Context, volume string) (lxc.Image, error) {
	set, err := d.Storages.Cached()
	if err != nil {
		return lxc.Image{}, err
	}
	a, err := set.Attach(ctx, volume)
	return lxc.Image{Path: a.Path, Format: a.Format}, err
}

// GrowFilesystem implements disks.Containers.
func (d Disks) GrowFilesystem(ctx context.Context, volume string) error {
	img, err := d.image(ctx, volume)
	if err != nil {
		return err
	}
	return lxc.Grow(ctx, d.Paths.QEMURun(), img)
}

// ImageSizeFor implements disks.Containers.
func (Disks) ImageSizeFor(ctx context.Context, dir string) (int64, error) {
	return lxc.ImageSizeFor(ctx, dir)
}

// CopyFiles implements disks.Containers.
func (d Disks) CopyFiles(ctx context.Context, dir, volume string) error {
	img, err := d.image(ctx, volume)
	if err != nil {
		return err
	}
	return lxc.CopyFiles(ctx, d.Paths.QEMURun(), dir, img)
}

// ResetIdentity implements disks.Containers. It leaves an unmanaged system as it is.
func (d Disks) ResetIdentity(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	c := conf.Container()
	if c.OSType == rootfs.Unmanaged {
		return nil
	}
	if len(c.Mounts) == 0 || c.Mounts[0].Key != "rootfs" {
		return model.Invalidf("rootfs", "CT %s has no rootfs", id)
	}
	var volumes []lxc.TreeVolume
	for _, m := range c.Mounts {
		if m.Key != "rootfs" && (m.Bind() || m.ReadOnly || !lxc.HoldsSystem(m.Path)) {
			continue
		}
		img, err := d.image(ctx, m.Volume)
		if err != nil {
			return err
		}
		volumes = append(volumes, lxc.TreeVolume{Key: m.Key, Path: m.Path, Image: img})
	}
	return lxc.EditTree(ctx, d.Paths.QEMURun(), volumes, func(root *os.File) error {
		system, err := rootfs.Detect(root)
		if err != nil || cmp.Or(c.OSType, system.OSType) == rootfs.Unmanaged {
			return err
		}
		return rootfs.ResetIdentity(root)
	})
}

// diskContainer implements disks.Container.
type diskContainer struct{ *Container }

// Execute runs a QMP command with no timeout other than that of ctx, because a snapshot of a large image is slow.
func (c diskContainer) Execute(ctx context.Context, command string, args, out any) error {
	conn, err := c.QMP(ctx)
	if err != nil {
		return err
	}
	return conn.Execute(ctx, command, args, out)
}

func (c diskContainer) Volumes() (all []disks.ServedVolume) {
	for _, m := range c.Spec().Mounts {
		if !m.Bind() {
			all = append(all, disks.ServedVolume{Key: m.Key, Volume: m.Volume, ReadOnly: m.ReadOnly})
		}
	}
	return all
}

func (c diskContainer) SnapshotImages(ctx context.Context, name string, keys []string) error {
	var nodes []string
	for _, key := range keys {
		nodes = append(nodes, lxc.Mount{Key: key}.Node())
	}
	return disks.ImageServer{Executor: c, PID: c.DaemonPID()}.Snapshot(ctx, name, nodes)
}

func (c diskContainer) DeleteImageSnapshot(ctx context.Context, name, key string) error {
	return disks.ImageServer{Executor: c, PID: c.DaemonPID()}.DeleteSnapshot(ctx, name, lxc.Mount{Key: key}.Node())
}

func (c diskContainer) Grow(ctx context.Context, key string, size int64) error {
	defer storage.WatchDevice(ctx, c.LoopDevice(key))()
	return c.Container.Grow(ctx, key, size)
}

func (c diskContainer) Copier(key string) disks.VolumeCopier {
	m := c.mount(key)
	if !m.Direct {
		return dirty.Tracker{Daemon: c, Node: m.Node(), Dir: c.SocketDir(), Socket: c.NBDSocket()}
	}
	var tracker disks.VolumeCopier = &dirty.CloneTracker{Image: m.Image.Path}
	if m.Gauge != nil {
		tracker = &dirty.ViewTracker{Open: func() (dirty.Views, error) {
			return c.runtime.views(c.Spec().VMID, c.Container, m.Volume)
		}}
	}
	stored, _ := c.trackers.LoadOrStore(key, tracker)
	return stored.(disks.VolumeCopier)
}

// mount returns the zero value if the container has no mount with that key.
func (c *Container) mount(key string) lxc.Mount {
	m, _ := find(c.Spec().Mounts, func(m lxc.Mount) bool { return m.Key == key })
	return m
}

func (c diskContainer) Thaw(ctx context.Context) error { return c.ThawFilesystems(ctx) }

func (c diskContainer) End(ctx context.Context) error {
	if err := c.Entry.StopNow(ctx); err != nil {
		return err
	}
	return c.Entry.WaitCleaned(ctx)
}
