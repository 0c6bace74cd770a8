package provision

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/qemuvm"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/agent/storages"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// ImporterDeps are the dependencies of [Importer].
type ImporterDeps struct {
	Files    state.Guests
	Locks    *guest.Locks
	Node     string
	Store    store.Store
	Storages *storages.Service
	Volumes  *guest.Volumes
	Runtime  *qemuvm.Runtime
}

// Importer takes over guests whose files and disks are there already; it implements api.GuestImport.
type Importer struct{ ImporterDeps }

// NewImporter returns a new [Importer]. It starts nothing.
func NewImporter(d ImporterDeps) *Importer {
	return &Importer{ImporterDeps: d}
}

// CheckImport implements api.GuestImport.
func (g *Importer) CheckImport(ctx context.Context, id model.VMID, file []byte) (api.ImportCheck, error) {
	conf, err := pveconf.ParseGuest(file)
	if err != nil {
		return api.ImportCheck{Problems: []string{err.Error()}}, nil
	}
	check := api.ImportCheck{Losses: pveconf.Losses(conf)}
	switch lock := conf.Lock(); lock {
	case "":
	case disks.LockRollback: // whoever settles it goes back to the parent, which Proxmox VE changes last: that is another snapshot
		check.Problems = append(check.Problems, fmt.Sprintf("lock: rollback: a rollback was interrupted, and the configuration does not identify the snapshot; "+
			"repeat the rollback or run `qm unlock %s` on the source first", id))
	default:
		check.Losses = append(check.Losses, pveconf.Loss{
			What: "lock: " + lock, Why: fmt.Sprintf("run `sauh vm set %s --skiplock --delete lock` before starting the guest", id),
		})
	}
	if err := state.CheckGuestSize(id, file); err != nil {
		check.Problems = append(check.Problems, err.Error())
	}
	if f, err := g.Files.Owner(id); err == nil {
		check.Problems = append(check.Problems, fmt.Sprintf("guest %s already exists on node %s", id, f.Node))
	}
	set, err := g.Storages.Cached()
	if err != nil {
		return check, err
	}
	check.Problems = append(check.Problems, g.missingDisks(ctx, id, conf, set)...)
	if len(check.Problems) == 0 && !conf.Template() {
		if err := g.couldStart(ctx, id, conf, set); err != nil {
			check.Problems = append(check.Problems, err.Error())
		}
	}
	return check, ctx.Err()
}

// missingDisks says which of the guest's disks it cannot have.
func (g *Importer) missingDisks(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) (problems []string) {
	for _, d := range conf.Drives() {
		name, isVolume := state.VolumeStorage(d.Volume)
		if !isVolume {
			continue
		}
		_, err := set.Driver(name)
		if err == nil && !d.CloudInit() { // which is made anew
			_, _, err = set.File(ctx, d.Volume)
		}
		if user := g.Volumes.UserOf(d.Volume, id); err == nil && user != "" && !d.CDROM {
			err = fmt.Errorf("volume %s is also in use as %s", d.Volume, user)
		}
		if err != nil {
			problems = append(problems, d.Key+": "+err.Error())
		}
	}
	return problems
}

// couldStart says what a start on this node would refuse.
func (g *Importer) couldStart(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set) error {
	next, err := pending.Merged(conf)
	if err != nil {
		return err
	}
	if d, ok := qemuvm.CloudInitDrive(next); ok { // its start makes that one
		if err := next.Set(d.Key, qemuvm.EmptyDrive); err != nil {
			return err
		}
	}
	_, err = g.Runtime.Spec(ctx, id, next, set)
	return err
}

// ImportGuest implements api.GuestImport.
func (g *Importer) ImportGuest(ctx context.Context, id model.VMID, file []byte) error {
	unlock, err := g.Locks.TryLock(id, "import")
	if err != nil {
		return err
	}
	defer unlock()
	check, err := g.CheckImport(ctx, id, file)
	if err != nil {
		return err
	}
	if len(check.Problems) > 0 {
		return model.Errorf(model.ErrInvalid, "cannot import guest %s: %s", id, check.Problems[0])
	}
	if conf, err := pveconf.ParseGuest(file); err == nil && conf.NeedsMachineVersion() {
		if err := g.pinImported(ctx, conf); err != nil {
			return err
		}
		file = conf.Bytes()
	}
	_, err = state.NewGuest{Node: g.Node, ID: id, File: file}.Commit(ctx, g.Store)
	return err
}
