package agent

import (
	"context"
	"fmt"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
)

// guestImportsDeps are the dependencies of [guestImports].
type guestImportsDeps struct {
	files    guestFiles
	locks    *guestLocks
	node     string
	st       store.Store
	storages *storages
	volumes  *volumes
	runtime  *vmRuntime
}

// guestImports takes over guests whose files and disks are there already; it implements api.GuestImport.
type guestImports struct{ guestImportsDeps }

// newGuestImports returns a new [guestImports]. It starts nothing.
func newGuestImports(d guestImportsDeps) *guestImports {
	return &guestImports{guestImportsDeps: d}
}

// CheckImport implements api.GuestImport.
func (g *guestImports) CheckImport(ctx context.Context, id model.VMID, file []byte) (api.ImportCheck, error) {
	conf, err := pveconf.ParseGuest(file)
	if err != nil {
		return api.ImportCheck{Problems: []string{err.Error()}}, nil
	}
	check := api.ImportCheck{Losses: pveconf.Losses(conf)}
	switch lock := conf.Lock(); lock {
	case "":
	case disks.LockRollback: // whoever settles it goes back to the parent, which Proxmox VE changes last: that is another snapshot
		check.Problems = append(check.Problems, fmt.Sprintf("lock: rollback: it was going back to a snapshot, and its file does not say to which: repeat the rollback or run `qm unlock %s` there first", id))
	default:
		check.Losses = append(check.Losses, pveconf.Loss{
			What: "lock: " + lock, Why: fmt.Sprintf("it starts after `sauh vm set %s --skiplock --delete lock`", id),
		})
	}
	if err := fitsGuest(id, file); err != nil {
		check.Problems = append(check.Problems, err.Error())
	}
	if f, err := g.files.owner(id); err == nil {
		check.Problems = append(check.Problems, fmt.Sprintf("guest %s exists already, on node %s", id, f.node))
	}
	set, err := g.storages.known()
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
func (g *guestImports) missingDisks(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storageSet) (problems []string) {
	for _, d := range conf.Drives() {
		name, isVolume := volumeStorage(d.Volume)
		if !isVolume {
			continue
		}
		_, err := set.driver(name)
		if err == nil && !d.CloudInit() { // which is made anew
			_, _, err = set.file(ctx, d.Volume)
		}
		if user := g.volumes.userOf(d.Volume, id); err == nil && user != "" && !d.CDROM {
			err = fmt.Errorf("volume %s is also %s", d.Volume, user)
		}
		if err != nil {
			problems = append(problems, d.Key+": "+err.Error())
		}
	}
	return problems
}

// couldStart says what a start on this node would refuse.
func (g *guestImports) couldStart(ctx context.Context, id model.VMID, conf *pveconf.Guest, set storageSet) error {
	next, err := pending.Merged(conf)
	if err != nil {
		return err
	}
	if d, ok := cloudInitDrive(next); ok { // its start makes that one
		if err := next.Set(d.Key, emptyDrive); err != nil {
			return err
		}
	}
	_, err = g.runtime.spec(ctx, id, next, set)
	return err
}

// ImportGuest implements api.GuestImport.
func (g *guestImports) ImportGuest(ctx context.Context, id model.VMID, file []byte) error {
	unlock, err := g.locks.tryLock(id, "importing it")
	if err != nil {
		return err
	}
	defer unlock()
	check, err := g.CheckImport(ctx, id, file)
	if err != nil {
		return err
	}
	if len(check.Problems) > 0 {
		return model.Errorf(model.ErrInvalid, "guest %s is not imported: %s", id, check.Problems[0])
	}
	_, err = newborn{node: g.node, id: id, file: file}.bear(ctx, g.st)
	return err
}
