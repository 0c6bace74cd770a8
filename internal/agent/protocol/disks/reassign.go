package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// ReassignRequest describes the reassignment of a disk to another guest on this node.
type ReassignRequest struct {
	Disk       string
	Target     model.VMID
	TargetDisk string
}

// Reassignment is a checked [ReassignRequest].
type Reassignment struct {
	// Reserved has the numbers that the volume must not get.
	Reserved storage.ReservedDisks
	ReassignRequest
	Volume string
	source model.VMID
	props  pveconf.Props
	// replicated is set if the volume has snapshots of the source's replication jobs. It is then copied instead of
	// renamed.
	replicated bool
}

// Value returns the value of the target's key with the given volume.
func (r Reassignment) Value(volume string) string {
	if isUnused(r.TargetDisk) {
		return volume
	}
	return printDisk(r.TargetDisk, r.props.Set(volumeOption(r.TargetDisk), volume))
}

func isUnused(key string) bool { return strings.HasPrefix(key, "unused") }

// findVolume is like findDisk, but also accepts the key unused[n].
func findVolume(conf *pveconf.Guest, key string) (disk, error) {
	for _, p := range conf.Unused() {
		if p.Key == key {
			return disk{key, p.Value}, nil
		}
	}
	return findDisk(conf, key)
}

// PlanReassign checks a request against both guests and the volume.
func (s *Service) PlanReassign(ctx context.Context, id model.VMID, r ReassignRequest) (Reassignment, error) {
	plan := Reassignment{ReassignRequest: r, source: id}
	if r.Target == id {
		return plan, model.Invalidf("target-vmid", "must be different than source VMID to reassign disk")
	}
	from, err := s.readForReassign(ctx, id)
	if err != nil {
		return plan, err
	}
	to, err := s.readForReassign(ctx, r.Target)
	if err != nil {
		return plan, err
	}
	d, err := findVolume(from, r.Disk)
	if err != nil {
		return plan, err
	}
	if err := checkKinds(from, to, r); err != nil {
		return plan, err
	}
	if err := s.checkReassignable(id, from, d); err != nil {
		return plan, err
	}
	next, err := pending.Merged(to)
	if err != nil {
		return plan, err
	}
	if slices.Contains(slices.Concat(to.Keys(), next.Keys()), r.TargetDisk) {
		return plan, model.Invalidf("target-disk",
			"Target disk key '%s' is already in use for %s '%s'; choose a free one",
			r.TargetDisk, to.Kind().Noun(), r.Target)
	}
	plan.Volume = d.volume
	if value, _ := from.Get(d.key); !isUnused(d.key) {
		parsed, err := pveconf.ParseDisk(d.key, value)
		if err != nil {
			return plan, err
		}
		plan.props = parsed.Props
	}
	if err := pveconf.KeysOf(to.Kind()).Validate(r.TargetDisk, plan.Value(d.volume)); err != nil {
		return plan, fmt.Errorf("the options of %s are not valid for %s; choose another target disk, "+
			"or remove them: %w",
			d.key, r.TargetDisk, err)
	}
	if plan.replicated, err = s.hasReplicationSnapshots(ctx, d.volume); err != nil {
		return plan, err
	}
	return plan, s.checkQuota(ctx, s.reassignQuota(plan))
}

// checkKinds refuses what cannot be reassigned between containers, or between a container and a VM.
func checkKinds(from, to *pveconf.Guest, r ReassignRequest) error {
	switch {
	case from.Kind() != to.Kind():
		return model.Invalidf("target-vmid", "guest %s is a %s; choose a %s",
			r.Target, to.Kind().Noun(), from.Kind().Noun())
	case from.Kind() != model.CT:
	case r.Disk == "rootfs":
		return model.Invalidf("volume", "a container cannot be left without its rootfs; clone the container instead")
	case isUnused(r.Disk) && !isUnused(r.TargetDisk):
		return model.Invalidf("target-volume", "an unused volume has no mount path; move it to an unused key, "+
			"then attach it with `sauh ct set`")
	}
	return nil
}

// readForReassign reads a guest's configuration, and refuses a template or a locked guest.
func (s *Service) readForReassign(ctx context.Context, id model.VMID) (*pveconf.Guest, error) {
	conf, err := s.Files.Read(ctx, id)
	if err != nil {
		return nil, err
	}
	if conf.Template() {
		return nil, model.Errorf(model.ErrInvalid, "Can't move disks from or to template %ss: guest %s is a template",
			conf.Kind().Noun(), id)
	}
	if err := checkUnlocked(conf); err != nil {
		return nil, fmt.Errorf("guest %s: %w", id, err)
	}
	return conf, nil
}

// checkReassignable refuses a disk that the guest, or anything else, still needs under its present name.
func (s *Service) checkReassignable(id model.VMID, conf *pveconf.Guest, d disk) error {
	h, err := s.holderOf(id)
	if err != nil {
		return err
	}
	kind, rest := conf.Kind(), conf.Clone()
	rest.Delete(d.key)
	owner, _ := pveconf.OwnerOf(d.volume)
	switch user := pending.UsedBy(rest, d.volume); {
	case h != nil && (!isUnused(d.key) || hasOpen(h, d)):
		return model.Errorf(model.ErrBusy, "Cannot move disk to another %s while the source %[1]s is running - "+
			"detach first with `%s set %s --delete %s`, or stop guest %[3]s", kind.Noun(), kind.Command(), id, d.key)
	case conf.Protection():
		return model.Errorf(model.ErrBusy, "can't remove drive '%s' - protection mode enabled; "+
			"remove the protection option of guest %s first", d.key, id)
	case strings.HasPrefix(user, "snapshot "):
		return model.Errorf(model.ErrInvalid, "Can't move disk used by a snapshot to another %s; delete %s first",
			kind.Noun(), user)
	case user != "":
		return model.Errorf(model.ErrBusy, "%s is also in use as %s of guest %s; remove that reference first",
			d.volume, user, id)
	case owner != id || storage.IsBase(d.volume):
		return model.Invalidf("disk", "%s does not belong to guest %s; detach it, and attach it to the other guest "+
			"with `%s set`", d.volume, id, kind.Command())
	}
	return s.checkExclusive(id, d)
}

// hasReplicationSnapshots inspects a volume. A missing volume, a replica and users' snapshots are errors.
func (s *Service) hasReplicationSnapshots(ctx context.Context, volume string) (bool, error) {
	if _, err := s.volumeSize(ctx, volume); err != nil {
		return false, err
	}
	drv, err := s.Storage(storageOf(volume))
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if isReplica(ctx, drv, volume) {
		return false, model.Invalidf("disk", "%s is a replica and cannot be reassigned", volume)
	}
	snaps, ok := drv.(storage.Snapshotter)
	if !ok {
		return false, nil
	}
	names, err := ownSnapshots(ctx, snaps, volume, "")
	for _, name := range names {
		if !strings.HasPrefix(name, "_") && !snapsync.IsJobSnapshot(name) {
			return false, model.Invalidf("disk", "%s has the snapshot %q, which is not in the guest's configuration; "+
				"delete it on the storage first", volume, name)
		}
	}
	return len(names) > 0, err
}

// Reassign gives the volume to the target as an unused disk and returns its new ID. The caller holds the locks of both
// guests, and attaches the volume. Whenever it is interrupted, the data is a disk or an unused disk of one of the two.
func (s *Service) Reassign(ctx context.Context, r Reassignment, logf Logf) (string, error) {
	drv, err := s.Storage(storageOf(r.Volume))
	if err != nil {
		return "", err
	}
	unreserve, err := s.reserve(ctx, s.reassignQuota(r))
	if err != nil {
		return "", err
	}
	defer unreserve()
	renamer, ok := drv.(storage.Reassigner)
	if !ok || r.replicated {
		return s.reassignCopy(ctx, r, logf)
	}
	volume, err := s.freeDiskID(ctx, drv, r)
	if err != nil {
		return "", err
	}
	ctx = context.WithoutCancel(ctx)
	before, err := s.referenceBoth(ctx, r, volume)
	if err != nil {
		return "", err
	}
	limited, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	switch err := renamer.Reassign(limited, r.Volume, volume); {
	case errors.Is(err, storage.ErrInUse), errors.Is(err, storage.ErrExists), errors.Is(err, model.ErrInvalid):
		return "", errors.Join(err, s.undoReassign(ctx, r, volume, before))
	case err != nil: // the storage may still carry it out
		return "", fmt.Errorf("%w; the disk is now an unused disk: either %s of guest %s, or %s of guest %s",
			err, r.Volume, r.source, volume, r.Target)
	}
	logf("renamed %s to %s", r.Volume, volume)
	return volume, s.dropUnused(ctx, r.source, r.Volume)
}

// reassignCopy is like Reassign, but copies the volume, so that the target does not get its replication snapshots.
func (s *Service) reassignCopy(ctx context.Context, r Reassignment, logf Logf) (string, error) {
	v, err := s.copyVolume(ctx, r.Volume, "", "", storage.Allocation{VMID: r.Target})
	if err != nil {
		return "", err
	}
	logf("copied %s to %s", r.Volume, v.ID)
	ctx = context.WithoutCancel(ctx)
	if _, err := s.referenceBoth(ctx, r, v.ID); err != nil {
		return "", fmt.Errorf("%w; the copy %s has been kept", err, v.ID)
	}
	if err := s.keepOrDelete(ctx, r.source, disk{r.Disk, r.Volume}, true, logf); err != nil {
		logf("WARN: %v", err)
	}
	return v.ID, nil
}

// freeDiskID returns the first name that neither the storage nor the target's configuration has.
func (s *Service) freeDiskID(ctx context.Context, drv storage.Driver, r Reassignment) (string, error) {
	conf, err := s.Files.Read(ctx, r.Target)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	all, err := drv.List(ctx)
	if err != nil {
		return "", err
	}
	for n := range storage.MaxDisks {
		volume, suffix := storage.DiskID(r.Volume, r.Target, n), fmt.Sprintf("-%s-disk-%d.", r.Target, n)
		taken := func(v storage.Volume) bool { return strings.Contains(storage.BaseName(v.ID)+".", suffix) }
		if !conf.References(volume) && !slices.ContainsFunc(all, taken) && !r.Reserved.Has(r.Target, n) {
			return volume, nil
		}
	}
	return "", model.Errorf(model.ErrExists, "guest %s already has %d volumes on storage %s; delete unused volumes",
		r.Target, storage.MaxDisks, storageOf(r.Volume))
}

// referenceBoth makes the new name an unused disk of the target, and the old one an unused disk of the source. It
// returns the source's previous configuration.
func (s *Service) referenceBoth(ctx context.Context, r Reassignment, volume string) (*pveconf.Guest, error) {
	before, err := s.Files.Read(ctx, r.source)
	if err != nil {
		return nil, err
	}
	err = s.Files.Edit(ctx, r.Target, "record the reassigned disk", func(conf *pveconf.Guest) error {
		if isUnused(r.TargetDisk) {
			return conf.Set(r.TargetDisk, volume)
		}
		return conf.AddUnused(volume)
	})
	if err != nil || isUnused(r.Disk) {
		return before, err
	}
	return before, s.Files.Edit(ctx, r.source, "detach "+r.Disk, func(conf *pveconf.Guest) error {
		conf.Delete(r.Disk)
		pending.RemoveFromBootOrder(conf, r.Disk)
		return conf.AddUnused(r.Volume)
	})
}

// undoReassign reverts referenceBoth after the storage has refused the rename.
func (s *Service) undoReassign(ctx context.Context, r Reassignment, volume string, before *pveconf.Guest) error {
	err := s.Files.Edit(ctx, r.source, "reattach "+r.Disk, func(conf *pveconf.Guest) error {
		conf.DropUnused(r.Volume)
		for _, key := range []string{r.Disk, "boot"} {
			if value, ok := before.Get(key); ok {
				if err := conf.Set(key, value); err != nil {
					return err
				}
			}
		}
		return nil
	})
	return errors.Join(err, s.dropUnused(ctx, r.Target, volume))
}

func (s *Service) dropUnused(ctx context.Context, id model.VMID, volume string) error {
	return s.Files.Edit(ctx, id, "remove the reference to "+volume, func(conf *pveconf.Guest) error {
		conf.DropUnused(volume)
		return nil
	})
}
