package provision

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/storage"
)

// checkSnapshots drops the snapshots that the guest could not be rolled back to, and saved memory that cannot be
// loaded. Volumes that only those referred to become unused disks.
func (p *importPlan) checkSnapshots(ctx context.Context) {
	before := pveimport.References(p.conf.Bytes())
	if _, saved := p.conf.Get("vmstate"); saved {
		disks.DropMemory(p.conf)
		p.addLoss("hibernation state", "it cannot be loaded; the guest boots from its disks as after a power loss")
	}
	all, err := p.conf.Snapshots()
	p.refuseOnError(err)
	inventory := map[string][]string{}
	for _, s := range all {
		switch err := p.checkRestorable(ctx, s, inventory); {
		case err == nil:
			p.checkSnapshot(ctx, s, before)
		case isAbsent(err):
			p.addLoss("snapshot "+s.Name, "%v", err)
			p.refuseOnError(p.conf.RemoveSnapshot(s.Name))
		default:
			p.refuse("snapshot %s: %v", s.Name, err)
		}
	}
	p.repairTree()
	for _, r := range before {
		owned := (r.Kind == pveimport.Disk || r.Kind == pveimport.Memory) && state.OwnsVolume(p.id, r.Volume)
		if owned && !p.conf.References(r.Volume) && p.checkReference(ctx, r) == nil {
			p.refuseOnError(p.conf.AddUnused(r.Volume))
			p.note("%s becomes an unused disk", r.Volume)
		}
	}
}

// checkRestorable returns an error if a rollback to s would fail. inventory caches the snapshots of volumes.
func (p *importPlan) checkRestorable(ctx context.Context, s pveconf.Snapshot, inventory map[string][]string) error {
	if s.State != "" {
		return fmt.Errorf("it is unfinished (snapstate: %s); let its task finish or run "+
			"`%s delsnapshot %s %s --force` in Proxmox VE, then copy the configuration again", s.State,
			p.rules().proxmox().tool, p.id, s.Name)
	}
	current := p.conf.OwnDisks()
	for _, d := range s.Config.OwnDisks() {
		if slices.ContainsFunc(current, func(c pveconf.Prop) bool {
			return c.Value == d.Value && slices.Contains(p.broken, c.Key)
		}) {
			continue // already reported as a problem, and a correct copy of the volume may have the snapshot
		}
		if _, known := inventory[d.Value]; !known {
			names, err := p.snapshotsOf(ctx, d)
			if err != nil {
				return fmt.Errorf("%s: %w", d.Key, err)
			}
			inventory[d.Value] = names
		}
		if !slices.Contains(inventory[d.Value], s.Name) {
			return model.Errorf(model.ErrNotFound, "volume %s does not contain it", d.Value)
		}
	}
	return nil
}

func (p *importPlan) snapshotsOf(ctx context.Context, d pveconf.Prop) ([]string, error) {
	if err := p.checkReference(ctx, pveimport.Reference{Key: d.Key, Volume: d.Value}); err != nil {
		return nil, err
	}
	name, _ := state.VolumeStorage(d.Value)
	drv, err := p.set.Driver(name)
	snapshots, ok := drv.(storage.Snapshotter)
	if !ok {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, p.set.Timeout())
	defer cancel()
	return snapshots.Snapshots(ctx, d.Value)
}

// checkSnapshot reports what would be missing after a rollback to a snapshot that is kept.
func (p *importPlan) checkSnapshot(ctx context.Context, s pveconf.Snapshot, references []pveimport.Reference) {
	for _, r := range references {
		if r.Section != s.Name || r.Kind == pveimport.Disk && !strings.HasPrefix(r.Volume, "/") {
			continue
		}
		err := p.checkReference(ctx, r)
		machine, _ := s.Config.Get("runningmachine")
		if r.Kind == pveimport.Memory && !strings.Contains(machine, "+sauh") {
			err = errors.New("memory that Proxmox VE saved cannot be loaded")
		}
		switch {
		case err == nil:
		case r.Kind == pveimport.Memory:
			p.addLoss("memory of snapshot "+s.Name, "%v; a rollback restores the disks", err)
			p.refuseOnError(p.conf.EditSnapshot(s.Name, func(conf *pveconf.Guest) error {
				disks.DropMemory(conf)
				return nil
			}))
		default:
			p.note("after a rollback to %s, change %s: %v", s.Name, r.Key, err)
		}
	}
}

// repairTree removes parent references that are dangling or form a cycle.
func (p *importPlan) repairTree() {
	all, _ := p.conf.Snapshots() // parse has already validated them
	parents := map[string]string{}
	for _, s := range all {
		parents[s.Name] = s.Parent
	}
	if _, exists := parents[p.conf.Parent()]; !exists {
		p.conf.Delete("parent")
	}
	for _, s := range all {
		_, exists := parents[s.Parent]
		at := s.Parent
		for range all {
			if at != s.Name {
				at = parents[at]
			}
		}
		if s.Parent != "" && (!exists || at == s.Name) {
			parents[s.Name] = ""
			p.refuseOnError(p.conf.EditSnapshot(s.Name, func(conf *pveconf.Guest) error {
				conf.Delete("parent")
				return nil
			}))
		}
	}
}
