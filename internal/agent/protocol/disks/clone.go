package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// CloneRequest describes the clone of a guest.
type CloneRequest struct {
	NewID model.VMID
	Pool  string            // the clone's pool, "" for none
	Set   map[string]string // name or hostname, and description
	// CapCores gives a container one core if it has no cores limit.
	CapCores bool
	// Full copies all data. Otherwise the clone of a template shares the data of its disks.
	Full bool
	// Linked refuses to fall back to a full clone.
	Linked bool
	// Snapshot is the snapshot to clone, or "" for the current state.
	Snapshot string
	Storage  string         // "" keeps each disk's storage; only for a full clone
	Format   storage.Format // "" keeps each disk's format; only for a full clone
}

// cloneDiskPlan is a disk to clone, and whether its clone is linked.
type cloneDiskPlan struct {
	disk
	linked bool
}

// CheckClone returns an error if the clone cannot be created.
func (s *Service) CheckClone(ctx context.Context, id model.VMID, r CloneRequest) error {
	conf, all, err := s.planClone(ctx, id, r)
	if err != nil {
		return err
	}
	return s.checkQuota(ctx, s.cloneQuota(id, r, conf, all))
}

// planClone returns the clone's configuration without its disks, and the disks to clone.
func (s *Service) planClone(
	ctx context.Context, id model.VMID, r CloneRequest,
) (*pveconf.Guest, []cloneDiskPlan, error) {
	from, err := s.Files.Read(ctx, id)
	if err != nil {
		return nil, nil, err
	}
	if err := checkUnlocked(from); err != nil {
		return nil, nil, err
	}
	template := from.Template()
	if r.Snapshot != "" {
		snap, ok, err := from.Snapshot(r.Snapshot)
		if err != nil || !ok {
			return nil, nil, errors.Join(err, errIfNoSnapshot(ok, r.Snapshot))
		}
		if snap.State != "" {
			return nil, nil, model.Errorf(model.ErrBusy, "snapshot '%s' is incomplete (%s)", r.Snapshot, snap.State)
		}
		from = snap.Config
	}
	if err := checkOnlyVolumes(id, from); err != nil {
		return nil, nil, err
	}
	if err := cmp.Or(s.checkCloneSource(id, from, r), s.checkContentType(r.Storage, from.Kind())); err != nil {
		return nil, nil, err
	}
	if r.Linked && !template {
		return nil, nil, model.Invalidf("full",
			"guest %s is not a template, and linked clones require one; omit full to create a full clone", id)
	}
	full := r.Full || !template
	if !full && (r.Storage != "" || r.Format != "") {
		return nil, nil, model.Invalidf("storage",
			"a linked clone uses its template's storage and a fixed format; set full to create a full clone")
	}
	var all []cloneDiskPlan
	for _, d := range disksOf(from) {
		linked := !full && storage.IsBase(d.volume) && d.key != tpmState // swtpm does not read backing images
		all = append(all, cloneDiskPlan{d, linked})
	}
	conf, err := s.cloneConfig(from, id, r)
	if err == nil {
		err = s.checkCopyable(all, r.Storage)
	}
	return conf, all, err
}

func (s *Service) checkCopyable(all []cloneDiskPlan, to string) error {
	for _, d := range all {
		if d.linked {
			continue
		}
		if err := s.withCapability(d.volume, "be copied", func(storage.Copier) error { return nil }); err != nil {
			return err
		}
		if to != "" {
			if err := s.withCapability(to+":", "be copied", func(storage.Copier) error { return nil }); err != nil {
				return err
			}
			if err := s.checkTargetStorage(d.disk, to); err != nil {
				return err
			}
		}
	}
	return nil
}

// cloneConfig returns the configuration of a clone: that of its source, with a new identity.
func (s *Service) cloneConfig(from *pveconf.Guest, id model.VMID, r CloneRequest) (*pveconf.Guest, error) {
	conf := from.ConfigForClone()
	var set map[string]string
	if conf.Kind() == model.CT {
		set = s.containerIdentity(conf, r.NewID)
	} else {
		set = s.vmIdentity(conf, id)
	}
	set["lock"], set["snapstate"] = LockClone, pveconf.SnapshotPrepare
	if r.CapCores && quota.Uncapped(conf) {
		set["cores"] = "1"
	}
	maps.Copy(set, r.Set)
	for _, d := range disksOf(from) {
		conf.Delete(d.key)
	}
	for _, d := range conf.Drives() {
		if d.CloudInit() { // the clone's first start creates the volume
			value, err := s.clonedCloudInit(d, r)
			if err != nil {
				return nil, err
			}
			set[d.Key] = value
		}
	}
	for _, key := range slices.Sorted(maps.Keys(set)) {
		if err := conf.Set(key, set[key]); err != nil {
			return nil, err
		}
	}
	return conf, nil
}

// vmIdentity returns the keys that distinguish the clone of a VM from its source.
func (s *Service) vmIdentity(conf *pveconf.Guest, source model.VMID) map[string]string {
	set := map[string]string{"name": "Copy-of-VM-" + cmp.Or(conf.Name(), "VM"+source.String())}
	for _, n := range conf.Nets() {
		set[n.Key] = n.Props.Set("macaddr", s.NewMAC()).Print(pveconf.NetFormat())
	}
	text, _ := conf.Get("smbios1")
	rest := slices.DeleteFunc(strings.Split(text, ","), func(p string) bool {
		return p == "" || strings.HasPrefix(p, "uuid=")
	})
	set["smbios1"] = strings.Join(append([]string{"uuid=" + s.NewUUID()}, rest...), ",")
	if conf.VMGenID() != "" {
		set["vmgenid"] = s.NewUUID()
	}
	return set
}

// clonedCloudInit returns the value of a clone's cloud-init drive, which goes to the storage of its disks.
func (s *Service) clonedCloudInit(d pveconf.Disk, r CloneRequest) (string, error) {
	if r.Storage == "" || r.Storage == storageOf(d.Volume) {
		return d.WithCloudInitOf(r.NewID), nil
	}
	drv, err := s.Storage(r.Storage)
	if err != nil {
		return "", err
	}
	name := fmt.Sprintf("vm-%s-cloudinit", r.NewID)
	if _, block := drv.(storage.Formatter); !block {
		name = fmt.Sprintf("%s/%s.%s", r.NewID, name, storage.FormatOf(d.Volume, storage.Raw))
	}
	return d.Props.Without("format").Set("file", r.Storage+":"+name).Print(pveconf.DiskFormat()), nil
}

// Clone creates the guest r.NewID on this node from the current disks or a snapshot of another guest. The caller holds
// the locks of both. After an error, the clone is removed.
func (s *Service) Clone(ctx context.Context, id model.VMID, r CloneRequest, logf Logf) error {
	release, err := s.holdStorage(ctx, "clone of guest "+id.String(), r.Storage)
	if err != nil {
		return err
	}
	defer release()
	conf, all, err := s.planClone(ctx, id, r)
	if err != nil {
		return err
	}
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	unreserve, err := s.reserve(ctx, s.cloneQuota(id, r, conf, all))
	if err != nil {
		return err
	}
	defer unreserve()
	if err := s.Files.Create(ctx, r.NewID, id, conf, r.Pool); err != nil {
		return err
	}
	err = s.cloneDisks(ctx, id, vmOf(h), r, all, logf)
	if err == nil && conf.Kind() == model.CT {
		err = s.resetIdentity(ctx, r.NewID)
	}
	if err == nil {
		err = s.awaitQuorum(ctx, r.NewID)
	}
	if err == nil {
		err = s.unlock(ctx, r.NewID, "finish the clone", func(conf *pveconf.Guest) error {
			conf.Delete("snapstate")
			return nil
		})
	}
	if err != nil {
		logf("rolling back: %v", err)
		return errors.Join(err, s.removeClone(ctx, r.NewID, logf))
	}
	return nil
}

func (s *Service) cloneDisks(
	ctx context.Context, id model.VMID, p Process, r CloneRequest, all []cloneDiskPlan, logf Logf,
) error {
	from, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	if r.Snapshot != "" {
		snap, _, err := from.Snapshot(r.Snapshot)
		if err != nil {
			return err
		}
		from = snap.Config
	}
	ctx = storage.WithNameRecorder(ctx, s.reserveName(ctx, r.NewID))
	record := func(d disk, v storage.Volume) error {
		logf("%s: created %s as a clone of %s", d.key, v.ID, d.volume)
		value, _ := from.Get(d.key)
		err := s.Files.Edit(ctx, r.NewID, "record a cloned disk", func(conf *pveconf.Guest) error {
			dropReservation(conf)
			if err := conf.Set(d.key, value); err != nil {
				return err
			}
			return withVolume(conf, d.key, v)
		})
		if err != nil { // nothing would refer to the volume
			return errors.Join(err, s.delete(ctx, v.ID))
		}
		return nil
	}
	var live []disk
	for _, d := range all {
		if r.Snapshot == "" && p != nil && (machine{p}).writes(d.disk) {
			live = append(live, d.disk)
			continue
		}
		v, err := s.cloneDisk(ctx, d, r, logf)
		if err == nil {
			err = record(d.disk, v)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", d.key, err)
		}
	}
	return s.copyLive(ctx, live, liveCopy{CloneRequest: r, from: from, process: p, record: record, logf: logf})
}

// reserveName returns a function that records each new volume of a clone as an unused disk before it exists, so that
// removeClone finds it after a crash. A volume left by an earlier guest with this ID is never recorded, because new
// volumes get free names.
func (s *Service) reserveName(ctx context.Context, clone model.VMID) func(volume string) error {
	return func(volume string) error {
		if owner, _ := pveconf.OwnerOf(volume); owner != clone { // a scratch volume of the source
			return nil
		}
		if err := s.awaitQuorum(ctx, clone); err != nil {
			return err
		}
		return s.Files.Edit(ctx, clone, "reserve the name of a cloned disk", func(conf *pveconf.Guest) error {
			dropReservation(conf)
			return conf.AddUnused(volume)
		})
	}
}

// dropReservation undoes reserveName. An incomplete clone has no other unused disks.
func dropReservation(conf *pveconf.Guest) {
	for _, u := range conf.Unused() {
		conf.Delete(u.Key)
	}
}

func (s *Service) cloneDisk(
	ctx context.Context, d cloneDiskPlan, r CloneRequest, logf Logf,
) (v storage.Volume, err error) {
	a := storage.Allocation{VMID: r.NewID}
	if pveconf.IsMountKey(d.key) {
		a.Content = storage.RootDir // the driver may not know the new guest yet
	}
	if d.linked {
		storage.Phase(ctx, model.PhaseAllocate)
		ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
		defer cancel()
		err = s.withCapability(d.volume, "have linked clones", func(c storage.Cloner) error {
			v, err = c.Clone(ctx, d.volume, a)
			return err
		})
		return v, err
	}
	a.Format, a.Size = s.formatOn(ctx, d.disk, r.Storage, r.Format, logf), minSize(d.key)
	return s.copyVolume(ctx, d.volume, r.Snapshot, r.Storage, a)
}

// minSize returns the minimum size of a disk's copy. swtpm shrinks its file, and could not grow a block volume again.
func minSize(key string) int64 {
	if key == tpmState {
		return qemu.TPMStateSize
	}
	return 0
}

// copyVolume copies a snapshot, or a volume that nothing writes, to a storage. "" selects the volume's own storage, and
// an empty a.Format its format. a.Size is a minimum.
func (s *Service) copyVolume(
	ctx context.Context, volume, snapshot, to string, a storage.Allocation,
) (v storage.Volume, err error) {
	storage.Phase(ctx, model.PhaseCopy)
	err = storage.RunWithStallTimeout(ctx, func(ctx context.Context) (err error) {
		v, err = s.copyTo(ctx, volume, snapshot, cmp.Or(to, storageOf(volume)), a)
		return err
	})
	return v, err
}

func (s *Service) copyTo(
	ctx context.Context, volume, snapshot, to string, a storage.Allocation,
) (v storage.Volume, err error) {
	err = s.withCapability(volume, "be copied", func(from storage.Copier) error {
		src, release, err := from.Source(ctx, volume, snapshot)
		if err != nil {
			return err
		}
		defer release()
		if src.Format == storage.Subvolume {
			v, err = s.copySubvolume(ctx, src, func() error {
				if checker, ok := from.(storage.UseChecker); ok && snapshot == "" && !storage.IsBase(volume) {
					return checker.CheckUnused(ctx, volume) // another container may share it
				}
				return nil
			}, to, a)
			return err
		}
		return s.withCapability(to+":", "be the target of a copy", func(into storage.Copier) error {
			if a.Format == "" {
				a.Format = storage.FormatOn(into, storage.FormatOf(volume, src.Format))
			}
			if a.Size <= src.Size {
				a.Size = 0
			}
			v, err = into.Copy(ctx, a, src)
			return err
		})
	})
	return v, err
}

// RemovePartialCopies deletes the unfinished copies that an interrupted clone has left on any of the storages. It does
// nothing for any other guest. The caller holds the guest's lock, and calls Reconcile afterwards.
func (s *Service) RemovePartialCopies(ctx context.Context, id model.VMID, storages []string, logf Logf) {
	if conf, err := s.Files.Read(ctx, id); err != nil || !pveconf.IsIncompleteClone(conf) {
		return
	}
	for _, name := range storages {
		drv, _ := s.Storage(name) // nil if this node does not have it
		if remover, ok := drv.(storage.PartRemover); ok {
			limited, cancel := context.WithTimeout(ctx, queryTimeout)
			if err := remover.RemoveParts(limited, id); err != nil {
				logf("WARN: cannot delete partial copies on storage %s: %v", name, err)
			}
			cancel()
		}
	}
}

// removeClone deletes an incomplete clone and the volumes in its configuration. It can be repeated after a failure.
func (s *Service) removeClone(ctx context.Context, id model.VMID, logf Logf) error {
	ctx, cancel := storage.WithStallTimeout(context.WithoutCancel(ctx), storage.StallTimeout)
	defer cancel()
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return err
	}
	all := disksOf(conf)
	for _, u := range conf.Unused() {
		if owner, _ := pveconf.OwnerOf(u.Value); owner == id && s.UserOf(u.Value, id) == "" {
			all = append(all, disk{u.Key, u.Value})
		}
	}
	for _, d := range all {
		logf("deleting volume %s", d.volume)
		if err := s.delete(ctx, d.volume); err != nil {
			return err
		}
	}
	return s.Files.Remove(ctx, id)
}
