package provision

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// addFile creates a guest from a file that was written to the configuration mount, Sauh's equivalent of /etc/pve.
// Unlike an import, it cannot report changes to the user, so it keeps every setting, and it accepts a guest that needs
// more work before it can start.
func (g *Importer) addFile(ctx context.Context, kind model.GuestKind, id model.VMID, file []byte) error {
	unlock, err := g.Locks.TryLock(id, "import")
	if err != nil {
		return err
	}
	defer unlock()
	conf, err := g.checkFile(ctx, kind, id, file)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		return model.Errorf(model.ErrInvalid, "cannot import guest %s: %v", id, err)
	}
	if file, err = plannerOf(kind).completeFile(ctx, g, conf, file); err != nil {
		return err
	}
	return g.commit(ctx, id, conf, file)
}

func (g *Importer) checkFile(
	ctx context.Context, kind model.GuestKind, id model.VMID, file []byte,
) (*pveconf.Guest, error) {
	if err := state.CheckGuestFile(g.Node, id, nil, file); err != nil {
		return nil, err
	}
	conf, err := pveconf.ParseKind(kind, file)
	if err != nil {
		return nil, textfile.Explain(file, err)
	}
	if conf.Lock() == disks.LockRollback {
		return nil, interruptedRollback(kind, id)
	}
	if err := state.CheckGuestSize(id, file); err != nil {
		return nil, err
	}
	set, err := g.Storages.Cached()
	if err != nil {
		return nil, err
	}
	if err := g.checkDrives(ctx, id, conf, set); err != nil || conf.Template() {
		return conf, err
	}
	next, err := pending.Merged(conf)
	if err != nil {
		return nil, err
	}
	return conf, plannerOf(kind).checkFile(ctx, g, id, next, set)
}

// checkDrives fails if a volume is missing or belongs to another guest.
func (g *Importer) checkDrives(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) error {
	for _, d := range conf.Drives() {
		name, isVolume := state.VolumeStorage(d.Volume)
		if !isVolume {
			continue
		}
		_, err := set.Driver(name)
		if err == nil && !d.CloudInit() {
			_, err = set.Lookup(ctx, d.Volume)
		}
		if user := g.Volumes.UserOf(d.Volume, id); err == nil && user != "" && !d.CDROM {
			err = fmt.Errorf("volume %s is also in use as %s", d.Volume, user)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", d.Key, err)
		}
	}
	return nil
}

// interruptedRollback explains why a guest with that lock is refused: Proxmox VE changes the parent last, so the
// configuration names another snapshot.
func interruptedRollback(kind model.GuestKind, id model.VMID) error {
	return fmt.Errorf("lock: rollback: a rollback was interrupted, and the configuration does not identify the "+
		"snapshot; repeat the rollback or run `%s unlock %s` on the source first", plannerOf(kind).proxmox().tool, id)
}
