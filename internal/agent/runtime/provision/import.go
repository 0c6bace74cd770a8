package provision

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/pveimport"
	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/core/textfile"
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
	Starter  *lifecycle.Starter
	Quotas   *quotas.Service
}

// Importer adopts guests whose configuration files and disks already exist. It implements api.GuestImport.
type Importer struct{ ImporterDeps }

// NewImporter returns a new [Importer]. It starts nothing.
func NewImporter(d ImporterDeps) *Importer {
	return &Importer{ImporterDeps: d}
}

// CheckImport implements api.GuestImport.
func (g *Importer) CheckImport(ctx context.Context, id model.VMID, file []byte) (api.ImportCheck, error) {
	p, err := g.plan(ctx, id, file)
	return p.ImportCheck, err
}

// ImportGuest implements api.GuestImport.
func (g *Importer) ImportGuest(ctx context.Context, id model.VMID, file []byte) error {
	unlock, err := g.Locks.TryLock(id, "import")
	if err != nil {
		return err
	}
	defer unlock()
	p, err := g.plan(ctx, id, file)
	if err != nil {
		return err
	}
	if len(p.Problems) > 0 {
		return model.Errorf(model.ErrInvalid, "cannot import guest %s: %s", id, p.Problems[0])
	}
	return g.commit(ctx, id, p.conf, p.conf.Bytes())
}

// importPlan is the configuration that a guest would get, and the report on it, which lists problems that prevent the
// import, losses (settings that are dropped or have no effect) and notes. Each change to the configuration is named in
// the report.
type importPlan struct {
	api.ImportCheck
	*Importer
	id   model.VMID
	conf *pveconf.Guest
	set  storages.Set
	// broken are the keys whose volumes have a problem.
	broken []string
}

func (p *importPlan) rules() importRules { return plannerOf(p.conf.Kind()) }

func (p *importPlan) refuse(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(p.Problems, text) {
		p.Problems = append(p.Problems, text)
	}
}

func (p *importPlan) addLoss(what, format string, args ...any) {
	p.Losses = append(p.Losses, pveconf.Loss{What: what, Why: fmt.Sprintf(format, args...)})
}

func (p *importPlan) note(format string, args ...any) {
	p.Notes = append(p.Notes, fmt.Sprintf(format, args...))
}

// refuseOnError adds err, if it is not nil, to the problems that prevent the import.
func (p *importPlan) refuseOnError(err error) {
	if err != nil {
		p.refuse("%v", err)
	}
}

func (g *Importer) plan(ctx context.Context, id model.VMID, file []byte) (*importPlan, error) {
	p := &importPlan{Importer: g, id: id}
	if f, err := g.Files.Owner(id); err == nil { // stop here, or each of its volumes would also be reported as in use
		p.refuse("guest %s already exists on node %s", id, f.Node)
		return p, nil
	}
	if p.refuseOnError(p.parse(file)); len(p.Problems) > 0 {
		return p, nil
	}
	var err error
	if p.set, err = g.Storages.Cached(); err != nil {
		return p, err
	}
	p.Losses = append(p.Losses, pveconf.IgnoredGuestSettings(p.conf)...)
	for _, err := range p.conf.SSHKeyProblems() {
		if errors.Is(err, sshkeys.ErrPrivate) {
			p.refuseOnError(err)
		} else {
			p.note("%v; the value is kept, but the guest cannot use that key", err)
		}
	}
	p.checkLock()
	p.rules().adapt(ctx, p)
	p.checkSettings()
	p.checkStart(ctx)
	p.refuseOnError(state.CheckGuestSize(id, p.conf.Bytes()))
	return p, ctx.Err()
}

// parse reads the whole file, including the sections that other code reads only when it needs them.
func (p *importPlan) parse(file []byte) (err error) {
	if file, err = textfile.Settings(file); err != nil {
		return err
	}
	if err := state.CheckGuestFile(p.Node, p.id, nil, file); err != nil {
		return err
	}
	kind := pveimport.KindOf(file)
	file, p.Losses = pveconf.KeysOf(kind).DropUnknownOptions(file)
	if p.conf, err = pveconf.ParseKind(kind, file); err != nil {
		return textfile.Explain(file, err)
	}
	if _, err := p.conf.Pending(); err != nil {
		return err
	}
	if !slices.ContainsFunc(p.conf.Keys(), func(key string) bool {
		return key != "description" && key != "lock" && pveconf.KeysOf(kind).Known(key)
	}) {
		return errors.New("the configuration has no settings; copy the file again")
	}
	_, err = p.conf.Snapshots()
	return err
}

// checkLock refuses a configuration that was copied during a task: it may not describe the disks, and a start would
// complete or undo the task on them. Hibernation is the only task that leaves a lock when it succeeds.
func (p *importPlan) checkLock() {
	switch lock := p.conf.Lock(); lock {
	case "", disks.LockSuspended: // checkSnapshots reports the lost memory state
	case disks.LockRollback:
		p.refuseOnError(interruptedRollback(p.conf.Kind(), p.id))
	default:
		p.refuse("lock: %s: the configuration was copied during a task; let the task finish or run `%s unlock %s` in "+
			"Proxmox VE, then copy the configuration again", lock, p.rules().proxmox().tool, p.id)
	}
	p.conf.Delete("lock")
}
