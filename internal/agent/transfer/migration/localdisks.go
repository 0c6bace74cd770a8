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

// runningDisks lists the local disks of a running VM, each with its target storage. It returns an error for anything
// that ties the guest to this node. The configuration can differ from the process, and the volumes of both must be
// migrated.
func runningDisks(
	ctx context.Context, conf *pveconf.Guest, s qemu.Spec, set storages.Set, to pveconf.StorageMap,
) ([]qemumigrate.Disk, error) {
	refuse := func(key, volume, todo string) error {
		return model.Errorf(model.ErrBusy, "cannot migrate guest %s: %s (%s) is on a storage that is not shared: %s",
			s.VMID, key, volume, todo)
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
			return nil, model.Errorf(model.ErrBusy, "cannot migrate guest %s: %s is %s, which is not a storage volume",
				s.VMID, d.ID, d.Volume)
		}
		cloudInit := pveconf.IsCloudInit(d.Volume)
		if !cloudInit && (d.CDROM || d.ReadOnly) {
			return nil, refuse(d.ID, d.Volume,
				"only writable disks are migrated; detach it or move it to a shared storage first")
		}
		if !conf.References(d.Volume) { // the cleanup after the migration would delete it as unreferenced
			return nil, refuse(d.ID, d.Volume,
				"it is no longer in the guest configuration; stop and start the guest first")
		}
		if d.TPM != "" {
			one, err := tpmDisk(conf, d, set, to)
			if err != nil {
				return nil, fmt.Errorf("cannot migrate guest %s online: %w", s.VMID, err)
			}
			out = append(out, one)
			continue
		}
		one, err := mirroredDisk(ctx, d, set, to)
		if err != nil {
			return nil, err
		}
		if one.ReadOnly = cloudInit; cloudInit && one.Size > maxCloudInitSize {
			return nil, refuse(d.ID, d.Volume,
				"it is too large for a cloud-init drive; stop the guest and recreate the drive")
		}
		if cloudInit { // the target writes its content; QEMU copies nothing
			one.Used, one.Discard = 0, false
		}
		out = append(out, one)
	}
	for _, d := range state.DisksWithPending(conf) {
		if local(d.Key, d.Volume) &&
			!slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			return nil, refuse(d.Key, d.Volume, "it is a pending change; stop and start the guest first")
		}
	}
	for _, d := range storages.SnapshotDisks(conf) { // saved memory and detached disks; for the rest see checkSnapshots
		if !local(d.Key, d.Volume) ||
			slices.ContainsFunc(out, func(o qemumigrate.Disk) bool { return o.Volume == d.Volume }) {
			continue
		}
		one, err := offlineDisk(model.VM, s.VMID, d, set, to)
		if err != nil {
			return nil, err
		}
		one.Unused = true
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

// checkCDs refuses a guest with a CD image on a local storage. An image belongs to no guest, so it is not migrated.
func checkCDs(id model.VMID, disks []pveconf.Disk, set storages.Set) error {
	for _, x := range disks {
		if storage.IsMedia(x.Volume) && set.LocalReason([]pveconf.Disk{x}) != "" {
			return model.Errorf(model.ErrBusy, "cannot migrate guest %s with CD image %s, which is on a storage that "+
				"is not shared; eject it with `sauh vm set %s --set %s=none,media=cdrom`", id, x.Volume, id, x.Key)
		}
	}
	return nil
}

// tpmDisk describes the TPM state for a live migration. Two TPMs must never write one volume, so it always gets a new
// one, even on a shared storage, where it then stays.
func tpmDisk(conf *pveconf.Guest, d qemu.Disk, set storages.Set, to pveconf.StorageMap) (qemumigrate.Disk, error) {
	name, _ := state.VolumeStorage(d.Volume)
	out := qemumigrate.Disk{
		Node: d.Node(), Volume: d.Volume, Storage: name, Format: string(storage.Raw), Size: qemu.TPMStateSize,
		TPMState: true,
	}
	if TPMInSnapshots(conf) {
		return out, model.Errorf(model.ErrBusy,
			"%s; delete the snapshots, or shut down the guest and migrate it offline", NoLiveTPM)
	}
	if set.LocalReason([]pveconf.Disk{{Key: d.ID, Volume: d.Volume}}) == "" {
		return out, nil
	}
	out.Storage = to.Target(name)
	return out, checkNotShared(set, out.Storage, model.VM, d.ID)
}

// NoLiveTPM is the reason why a guest with snapshots of its TPM state cannot be migrated live.
const NoLiveTPM = "live migration replaces its TPM state volume, which its snapshots depend on"

// TPMInSnapshots reports whether a snapshot has the state of the guest's TPM.
func TPMInSnapshots(conf *pveconf.Guest) bool {
	t, ok := conf.TPMState()
	return ok && slices.Contains(conf.KeptVolumes(), t.Volume)
}

// maxCloudInitSize limits the volume of a cloud-init drive, in bytes. The drive has a fixed size, which some storages
// round up.
const maxCloudInitSize = 64 << 20

// checkNotShared refuses a shared storage as the target of a local disk, because [Leftovers] handles only local
// volumes.
func checkNotShared(set storages.Set, name string, kind model.GuestKind, key string) error {
	if slices.ContainsFunc(set.All, func(s pveconf.Storage) bool { return s.ID == name && s.Shared }) {
		return model.Invalidf("targetstorage", "storage '%s' is shared; move %s there with `%s disk move` first, then "+
			"migrate the guest", name, key, kind.Command())
	}
	return nil
}

func mirroredDisk(ctx context.Context, d qemu.Disk, set storages.Set, to pveconf.StorageMap) (qemumigrate.Disk, error) {
	name, _ := state.VolumeStorage(d.Volume)
	out := qemumigrate.Disk{Node: d.Node(), Volume: d.Volume, Storage: to.Target(name), Format: string(d.Format)}
	if err := checkNotShared(set, out.Storage, model.VM, d.ID); err != nil {
		return out, err
	}
	src, err := sourceOf(ctx, d, set)
	out.Size, out.Used, out.Discard = src.Size, min(src.Used, src.Size), true
	out.HidesBase = d.HidesBase()
	return out, err
}

// volumeSize returns the size of a disk's volume in bytes.
func volumeSize(ctx context.Context, d qemu.Disk, set storages.Set) (int64, error) {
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
		return src, model.Errorf(model.ErrInvalid,
			"volumes on storage %s cannot be copied; move %s to another storage first", name, d.ID)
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

// limitDiskSizes limits the disks of an incoming guest to their sizes on the source. QEMU mirrors only to a disk of the
// same size, and LVM allocates whole extents. After its next start, the guest sees the whole volumes.
func limitDiskSizes(ctx context.Context, s qemu.Spec, r qemumigrate.StartRequest, set storages.Set) error {
	for _, x := range qemumigrate.MirroredDisks(r.Disks) {
		i := slices.IndexFunc(s.Disks, func(d qemu.Disk) bool { return d.Volume == r.Volumes[x.Volume] })
		if i < 0 || s.Disks[i].Bytes != 0 {
			continue
		}
		length, err := volumeSize(ctx, s.Disks[i], set)
		if err != nil {
			return err
		}
		if length > x.Size {
			s.Disks[i].Bytes = x.Size
		}
	}
	return nil
}

// withVolumes replaces the source's volumes with those of the target in machine, a qemu.Spec in JSON.
func withVolumes(machine []byte, volumes map[string]string) ([]byte, error) {
	return editMachine(machine, func(s *qemu.Spec) {
		for i, d := range s.Disks {
			if to := volumes[d.Volume]; to != "" {
				s.Disks[i].Volume = to
				s.Disks[i].Discard = s.Disks[i].Discard || !d.CDROM // otherwise the mirror would allocate the holes
			}
		}
	})
}

// withoutDisks removes the disks that are copied from machine, a qemu.Spec in JSON, because the target does not have
// them yet.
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

// checkDisks returns an error if this node cannot receive the disks.
func (a *Target) checkDisks(disks []qemumigrate.Disk, set storages.Set) error {
	for _, d := range disks {
		drv, err := set.Driver(d.Storage)
		if err != nil {
			return err
		}
		if drv.Features().Shared && !d.TPMState {
			return model.Errorf(model.ErrInvalid, "storage '%s' is shared", d.Storage)
		}
		if d.TPMState {
			if err := qemu.CheckEmulator(); err != nil {
				return err
			}
		}
	}
	return nil
}

// allocate creates the volumes for the disks of an incoming guest.
func (a *Target) allocate(
	ctx context.Context, id model.VMID, disks []qemumigrate.Disk, content map[string][]byte,
) (map[string]string, error) {
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return nil, err
	}
	created := map[string]string{}
	for _, d := range disks {
		if d.Since != "" {
			if created[d.Volume], err = a.adoptReplica(ctx, id, d); err != nil {
				return nil, err
			}
			continue
		}
		if created[d.Volume], err = a.allocateOne(ctx, id, d, set, content[d.Volume]); err != nil {
			return nil, fmt.Errorf("allocate a target volume for %s: %w", d.Volume, err)
		}
	}
	return created, nil
}

func (a *Target) allocateOne(
	ctx context.Context, id model.VMID, d qemumigrate.Disk, set storages.Set, content []byte,
) (string, error) {
	drv, err := set.Driver(d.Storage)
	if err != nil {
		return "", err
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	want := storage.Allocation{VMID: id, Format: storage.FormatOn(drv, storage.Format(d.Format)), Size: d.Size}
	if !d.ReadOnly && !d.TPMState { // after a failure or a crash, the volume is deleted as a leftover
		want.DataSize, want.Mirrored, want.SkipZeroing = d.Used, true, true
		if want.Format != storage.QCOW2 && !d.Discard { // QEMU allocates the zeroes too
			want.DataSize = d.Size
		}
	}
	if d.ReadOnly { // a cloud-init drive is recognized by its name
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
	image, err := drv.Attach(ctx, v.ID)
	if err != nil {
		return "", err
	}
	return v.ID, qemu.WriteImage(ctx, image.Path, image.Format, content, a.Runtime.CloudInitFile(id))
}

// recordLeftovers adds the disks that migrate with a guest to [Leftovers]. It is called before the migration, and again
// with committed set after the commit. Unused volumes are recorded only then: if this node fails in between, the guest
// can be recovered elsewhere, and these are the only copies.
func (d *Source) recordLeftovers(id model.VMID, disks []qemumigrate.Disk, committed bool) error {
	var errs []error
	for _, x := range disks {
		if x.Unused == committed {
			errs = append(errs, d.Leftovers.add(id, d.Leftovers.entryOf(context.Background(), x)))
		}
	}
	return errors.Join(errs...)
}
