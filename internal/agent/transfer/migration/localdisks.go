package migration

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// travelling lists the disks of a guest that runs which only this node has, each with the storage that it goes to.
// What ties the guest to this node is an error. The file may say something else than the process: both must come along whole.
func travelling(ctx context.Context, conf *pveconf.Guest, s qemu.Spec, set storages.Set, to pveconf.StorageMap) ([]qemumigrate.Disk, error) {
	stays := func(key, volume, todo string) error {
		return model.Errorf(model.ErrBusy, "cannot migrate guest %s: %s (%s) is on a storage that is not shared: %s", s.VMID, key, volume, todo)
	}
	local := func(key, volume string) bool {
		return set.LocalReason([]pveconf.Disk{{Key: key, Volume: volume}}) != ""
	}
	var out []qemumigrate.Disk
	for _, d := range s.Disks {
		if !local(d.ID, d.Volume) && d.TPM == "" {
			continue
		}
		if name, ok := state.VolumeStorage(d.Volume); !ok || name == "" {
			return nil, model.Errorf(model.ErrBusy, "cannot migrate guest %s: %s is %s, which is not a storage volume", s.VMID, d.ID, d.Volume)
		}
		medium := pveconf.IsCloudInit(d.Volume)
		if !medium && (d.CDROM || d.ReadOnly) {
			return nil, stays(d.ID, d.Volume, "only writable disks are migrated; detach it or move it to a shared storage first")
		}
		if !conf.Names(d.Volume) { // whoever clears up after the move would take it for nobody's
			return nil, stays(d.ID, d.Volume, "it is no longer in the guest configuration; stop and start the guest first")
		}
		if d.TPM != "" {
			one, err := travellingTPM(conf, d, set, to)
			if err != nil {
				return nil, fmt.Errorf("cannot migrate guest %s online: %w", s.VMID, err)
			}
			out = append(out, one)
			continue
		}
		one, err := travels(ctx, d, set, to)
		if err != nil {
			return nil, err
		}
		if one.Medium = medium; medium && one.Size > mediumSize {
			return nil, stays(d.ID, d.Volume, "it is too large for a cloud-init drive; stop the guest and recreate the drive")
		}
		if medium { // the target writes its content; QEMU copies nothing
			one.Used, one.Discard = 0, false
		}
		out = append(out, one)
	}
	for _, d := range state.DisksWithPending(conf) {
		if local(d.Key, d.Volume) && !slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			return nil, stays(d.Key, d.Volume, "it is a pending change; stop and start the guest first")
		}
	}
	for _, d := range storages.SnapshotDisks(conf) { // saved memory and detached disks; for the rest see checkSnapshots
		if !local(d.Key, d.Volume) || slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			continue
		}
		one, err := parcel(model.VM, s.VMID, d, set, to)
		if err != nil {
			return nil, err
		}
		one.Idle = true
		out = append(out, one)
	}
	return withUnused(s.VMID, conf, set, to, out)
}

// checkTies refuses a guest that uses a path of this node.
func checkTies(f state.Guest) error {
	ties := f.Config.Ties(pveconf.Migration)
	switch {
	case len(ties) == 0:
		return nil
	case f.Kind() == model.CT:
		return model.Errorf(model.ErrBusy, "cannot migrate local bind mount point '%s' (%s); detach it, or add "+
			"shared=1 if the path has the same content on every node", ties[0].Key, ties[0].Path)
	}
	return model.Errorf(model.ErrBusy, "cannot migrate guest %s: %s; detach it first", f.ID, ties[0].Why)
}

// cdStays says which image of a CD ties a guest to its node: it belongs to no guest, so none takes it along.
func cdStays(id model.VMID, disks []pveconf.Disk, set storages.Set) error {
	for _, x := range disks {
		if storage.IsForAll(x.Volume) && set.LocalReason([]pveconf.Disk{x}) != "" {
			return model.Errorf(model.ErrBusy, "cannot migrate guest %s with CD image %s, which is on a storage that is not shared; eject it with "+
				"`sauh vm set %s --set %s=none,media=cdrom`", id, x.Volume, id, x.Key)
		}
	}
	return nil
}

// travellingTPM is the state of a TPM on its way. Two TPMs never write one volume, so it gets a new one wherever it lies; a shared storage keeps it.
func travellingTPM(conf *pveconf.Guest, d qemu.Disk, set storages.Set, to pveconf.StorageMap) (qemumigrate.Disk, error) {
	name, _ := state.VolumeStorage(d.Volume)
	out := qemumigrate.Disk{Node: d.Node(), Volume: d.Volume, Storage: name, Format: string(storage.Raw), Size: qemu.TPMStateSize, State: true}
	if TPMInSnapshots(conf) {
		return out, model.Errorf(model.ErrBusy, "%s; delete the snapshots, or shut down the guest and migrate it offline", NoLiveTPM)
	}
	if set.LocalReason([]pveconf.Disk{{Key: d.ID, Volume: d.Volume}}) == "" {
		return out, nil
	}
	out.Storage = to.Target(name)
	return out, ownStorage(set, out.Storage, model.VM, d.ID)
}

// NoLiveTPM says why a guest with snapshots of its TPM does not move while it runs.
const NoLiveTPM = "live migration replaces its TPM state volume, which its snapshots depend on"

// TPMInSnapshots reports whether a snapshot has the state of the guest's TPM.
func TPMInSnapshots(conf *pveconf.Guest) bool {
	t, ok := conf.TPMState()
	return ok && slices.Contains(conf.KeptVolumes(), t.Volume)
}

// mediumSize bounds the volume that a guest's cloud-init reads, which has a size of its own and is rounded up by some storages. In bytes.
const mediumSize = 64 << 20

// ownStorage refuses a shared storage as the place of a disk that comes along: who clears up after a move knows those of its own node alone.
func ownStorage(set storages.Set, name string, kind model.GuestKind, key string) error {
	if slices.ContainsFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name && s.Shared }) {
		return model.Invalidf("targetstorage", "storage '%s' is shared; move %s there with `%s disk move` first, then "+
			"migrate the guest", name, key, kind.Command())
	}
	return nil
}

func travels(ctx context.Context, d qemu.Disk, set storages.Set, to pveconf.StorageMap) (qemumigrate.Disk, error) {
	name, _ := state.VolumeStorage(d.Volume)
	out := qemumigrate.Disk{Node: d.Node(), Volume: d.Volume, Storage: to.Target(name), Format: string(d.Format)}
	if err := ownStorage(set, out.Storage, model.VM, d.ID); err != nil {
		return out, err
	}
	src, err := sourceOf(ctx, d, set)
	out.Size, out.Used, out.Discard = src.Size, min(src.Used, src.Size), true
	out.HidesBase = d.HidesBase()
	return out, err
}

// lengthOf is how long the volume of a disk is, in bytes.
func lengthOf(ctx context.Context, d qemu.Disk, set storages.Set) (int64, error) {
	src, err := sourceOf(ctx, d, set)
	return src.Size, err
}

// sourceOf describes the volume of a disk. Only the sizes remain valid.
func sourceOf(ctx context.Context, d qemu.Disk, set storages.Set) (src storage.Source, err error) {
	name, _ := state.VolumeStorage(d.Volume)
	drv, err := set.Driver(name)
	if err != nil {
		return src, err
	}
	from, ok := drv.(storage.Copier)
	if !ok {
		return src, model.Errorf(model.ErrInvalid, "volumes on storage %s cannot be copied; move %s to another storage first", name, d.ID)
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	src, release, err := from.Source(ctx, d.Volume, "")
	if err != nil {
		return src, err
	}
	release()
	return src, nil
}

// asLong has a guest that arrives see no more of its new volumes than it had at the source: QEMU copies only to a disk of the same length, and LVM makes whole extents. From its next
// start on the guest sees all.
func asLong(ctx context.Context, s qemu.Spec, r qemumigrate.StartRequest, set storages.Set) error {
	for _, x := range qemumigrate.Written(r.Disks) {
		i := slices.IndexFunc(s.Disks, func(d qemu.Disk) bool { return d.Volume == r.Volumes[x.Volume] })
		if i < 0 || s.Disks[i].Bytes != 0 {
			continue
		}
		length, err := lengthOf(ctx, s.Disks[i], set)
		if err != nil {
			return err
		}
		if length > x.Size {
			s.Disks[i].Bytes = x.Size
		}
	}
	return nil
}

// withVolumes is a machine, as its source describes it, on the volumes that take the place of the source's own.
func withVolumes(machine []byte, volumes map[string]string) ([]byte, error) {
	return editMachine(machine, func(s *qemu.Spec) {
		for i, d := range s.Disks {
			if to := volumes[d.Volume]; to != "" {
				s.Disks[i].Volume = to
				s.Disks[i].Discard = s.Disks[i].Discard || !d.CDROM // or what is empty would be filled while it is copied
			}
		}
	})
}

// withoutDisks is a machine without the disks that are copied, which the target does not have yet.
func withoutDisks(machine []byte, disks []qemumigrate.Disk) ([]byte, error) {
	return editMachine(machine, func(s *qemu.Spec) {
		s.Disks = slices.DeleteFunc(s.Disks, func(d qemu.Disk) bool {
			return slices.ContainsFunc(disks, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume })
		})
	})
}

func editMachine(machine []byte, f func(*qemu.Spec)) ([]byte, error) {
	var s qemu.Spec
	if err := json.Unmarshal(machine, &s); err != nil {
		return nil, fmt.Errorf("read the running guest's specification: %w", err)
	}
	f(&s)
	return state.MustJSON(s), nil
}

// checkDisks says why disks cannot come here.
func (a *Target) checkDisks(disks []qemumigrate.Disk, set storages.Set) error {
	for _, d := range disks {
		drv, err := set.Driver(d.Storage)
		if err != nil {
			return err
		}
		if drv.Features().Shared && !d.State {
			return model.Errorf(model.ErrInvalid, "storage '%s' is shared", d.Storage)
		}
		if d.State {
			if err := qemu.CheckEmulator(); err != nil {
				return err
			}
		}
	}
	return nil
}

// allocate makes the volumes for the disks of a guest that arrives.
func (a *Target) allocate(ctx context.Context, id model.VMID, disks []qemumigrate.Disk, content map[string][]byte) (map[string]string, error) {
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return nil, err
	}
	made := map[string]string{}
	for _, d := range disks {
		if d.Since != "" {
			if made[d.Volume], err = a.adoptCopy(ctx, id, d); err != nil {
				return nil, err
			}
			continue
		}
		if made[d.Volume], err = a.allocateOne(ctx, id, d, set, content[d.Volume]); err != nil {
			return nil, fmt.Errorf("allocate a target volume for %s: %w", d.Volume, err)
		}
	}
	return made, nil
}

func (a *Target) allocateOne(ctx context.Context, id model.VMID, d qemumigrate.Disk, set storages.Set, content []byte) (string, error) {
	drv, err := set.Driver(d.Storage)
	if err != nil {
		return "", err
	}
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	want := storage.Allocation{VMID: id, Format: storage.FormatOn(drv, storage.Format(d.Format)), Size: d.Size}
	if !d.Medium && !d.State { // after a failure or a crash, the volume is deleted as a leftover
		want.Data, want.Mirrored, want.Unreadable = d.Used, true, true
		if want.Format != storage.QCOW2 && !d.Discard { // QEMU allocates the zeroes too
			want.Data = d.Size
		}
	}
	if d.Medium { // a cloud-init drive, whose name says that it is one
		want.Name = qemuvm.CloudInitVolume(id, want.Format).Name
		if err := qemuvm.DropCloudInit(ctx, id, drv); err != nil {
			return "", err
		}
	}
	v, err := a.Leftovers.create(ctx, id, drv, d, func(ctx context.Context) (storage.Volume, error) {
		return drv.Allocate(ctx, want)
	})
	if err != nil || len(content) == 0 {
		return v.ID, err
	}
	file, format, err := drv.File(ctx, v.ID)
	if err != nil {
		return "", err
	}
	return v.ID, qemu.WriteImage(ctx, file, format, content, a.Runtime.CloudInitFile(id))
}

// leave notes the disks that leave with a guest, for whoever clears up after it. It is called before the move, and once more when the guest has left: unused volumes are noted only then, because a guest that
// comes back elsewhere when this node is lost in between has no other ones.
func (d *Source) leave(id model.VMID, disks []qemumigrate.Disk, left bool) error {
	var errs []error
	for _, x := range disks {
		if x.Idle == left {
			errs = append(errs, d.Leftovers.add(id, d.Leftovers.noteOf(context.Background(), x)))
		}
	}
	return errors.Join(errs...)
}
