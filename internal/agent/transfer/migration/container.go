package migration

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Containers is what a migration needs of this node's container runtime.
type Containers interface {
	// Running returns nil unless the guest is a container that runs here.
	Running(id model.VMID) disks.Container
	// CheckNode returns an error if a container could not start here for a reason other than its volumes.
	CheckNode(ctx context.Context, id model.VMID, conf *pveconf.Guest) error
}

// container returns nil unless the guest is a container that runs here.
func (m *Shared) container(id model.VMID) disks.Container {
	if m.Containers == nil {
		return nil
	}
	return m.Containers.Running(id)
}

// checkRestart refuses to migrate a running container unless it may, and can, be shut down.
func (d *Source) checkRestart(ctx context.Context, f state.Guest, restart bool) error {
	p := d.Processes.Get(f.ID)
	switch {
	case p == nil || f.Kind() != model.CT:
		return nil
	case !restart:
		return model.Invalidf("restart", "CT %s is running, and containers cannot be migrated live; add --restart to "+
			"shut it down and start it on the target, or stop it first", f.ID)
	case p.Paused(ctx):
		return model.Errorf(model.ErrBusy,
			"CT %s is paused and cannot shut down; resume it with `sauh ct resume %[1]s`", f.ID)
	}
	return nil
}

func hasOpen(c disks.Container, volume string) bool {
	return slices.ContainsFunc(c.Volumes(), func(v disks.ServedVolume) bool { return v.Volume == volume })
}

func isBindMount(d pveconf.Disk) bool {
	return pveconf.IsMountKey(d.Key) && strings.HasPrefix(d.Volume, "/")
}

// containerDisks lists a container's local volumes, each with its target storage. Node is the key of those that can
// be copied while they are in use.
func (d *Source) containerDisks(
	ctx context.Context, f state.Guest, set storages.Set, to pveconf.StorageMap,
) ([]qemumigrate.Disk, error) {
	var served []disks.ServedVolume
	if c := d.container(f.ID); c != nil {
		served = c.Volumes()
	}
	kept := f.Config.KeptVolumes()
	var out []qemumigrate.Disk
	for _, x := range append(state.DisksWithPending(f.Config), storages.SnapshotDisks(f.Config)...) {
		listed := slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == x.Volume })
		if listed || isBindMount(x) || !isLocal(set)(x) {
			continue
		}
		var one qemumigrate.Disk
		var err error
		i := slices.IndexFunc(served, func(v disks.ServedVolume) bool { return v.Volume == x.Volume })
		if i >= 0 && !slices.Contains(kept, x.Volume) && !storage.IsSubvolume(x.Volume) {
			one, err = trackedDisk(ctx, served[i], set, to)
		} else {
			one, err = offlineDisk(model.CT, f.ID, x, set, to)
		}
		if err != nil {
			return nil, err
		}
		out = append(out, one)
	}
	return withUnused(f.ID, f.Config, set, to, out)
}

// trackedDisk describes a running container's volume that is copied in passes, with its writes tracked in between. Its
// target storage may be of any type.
func trackedDisk(
	ctx context.Context, v disks.ServedVolume, set storages.Set, to pveconf.StorageMap,
) (qemumigrate.Disk, error) {
	name, _ := state.VolumeStorage(v.Volume)
	out := qemumigrate.Disk{
		Node: v.Key, Volume: v.Volume, Storage: to.Target(name), Format: strings.TrimPrefix(path.Ext(v.Volume), "."),
	}
	if err := checkNotShared(set, out.Storage, model.CT, v.Key); err != nil {
		return out, err
	}
	src, err := sourceOf(ctx, qemu.Disk{ID: v.Key, Volume: v.Volume}, set)
	out.Size, out.Used = src.Size, min(src.Used, src.Size)
	return out, err
}

const checkContainerPath = "migrate/check-container"

// checkContainer returns an error if this node cannot accept a container.
func (a *Target) checkContainer(ctx context.Context, r CheckRequest, set storages.Set) error {
	conf, err := pveconf.ParseContainer(r.Config)
	if err != nil {
		return err
	}
	if r.Clone {
		return a.Containers.CheckNode(ctx, r.VMID, conf)
	}
	if conf, err = pending.Merged(conf); err != nil {
		return err
	}
	if r.Running && conf.Template() {
		return fmt.Errorf("it would be a template after its shutdown, and could not start; run `sauh ct set %s "+
			"--revert template`, or stop it first", r.VMID)
	}
	if err := a.checkDisks(r.Disks, set); err != nil {
		return err
	}
	for _, x := range r.Disks {
		if err := set.Accepts(x.Storage, storage.RootDir); err != nil {
			return fmt.Errorf("%w; choose another target storage", err)
		}
	}
	for _, x := range confWithout(conf, r.Disks).OwnDisks() {
		if _, err := set.Lookup(ctx, x.Value); err != nil {
			return fmt.Errorf("%s: %w", x.Key, err)
		}
	}
	if err := a.Containers.CheckNode(ctx, r.VMID, conf); err != nil || !r.Running {
		return err
	}
	releaseMemory, err := a.Memory.Admit(r.VMID, conf.MemoryMiB())
	if err == nil {
		releaseMemory() // the start admits it again
	}
	return err
}
