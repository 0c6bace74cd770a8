package migration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// preflight is one run of the checks of [Source.Migrate] that starts nothing.
type preflight struct {
	*Source
	guest     state.Guest
	process   *qemuvm.VM // nil unless the guest is a running VM
	set       storages.Set
	storage   string             // the targetstorage parameter
	migrating []qemumigrate.Disk // the disks that would be copied
	// targetStorageErr is why the local disks cannot go to the target storage.
	targetStorageErr error
	// blocked is set if no node can take the guest. The targets are not contacted then, because their answers would
	// repeat the blocker, and because a target must not be disturbed while it receives the guest.
	blocked bool
}

// CheckMigration implements api.MigrationChecks. For a VM, it sends the targets only the check request that every
// release supports.
func (d *Source) CheckMigration(
	ctx context.Context, id model.VMID, target, targetStorage string,
) (api.MigrationCheck, error) {
	f, err := d.Files.Readable(id)
	if err != nil {
		return api.MigrationCheck{}, err
	}
	nodes, err := d.candidates(target)
	if err != nil {
		return api.MigrationCheck{}, err
	}
	set, err := d.Storages.Cached()
	if err != nil {
		return api.MigrationCheck{}, err
	}
	pf := &preflight{Source: d, guest: f, process: qemuvm.Of(d.Processes.Get(id)), set: set, storage: targetStorage}
	intents, _ := state.IntentsIn(d.Cache.Snapshot()) // an unreadable record names no task
	rules := d.rulesOf(id)
	out := api.MigrationCheck{
		Running: d.Processes.Get(id) != nil, Task: intents[id].Task, Blockers: pf.checkGuest(ctx),
		Dependents: rules.Together, Targets: make([]api.MigrationTarget, len(nodes)),
		LocalDisks: localDisks(f.Config, set),
	}
	for _, tie := range f.Config.Ties(pveconf.LiveMigration) {
		out.LocalResources = append(out.LocalResources, tie.Key)
	}
	pf.blocked = len(out.Blockers) > 0
	var wg sync.WaitGroup
	for i, to := range nodes {
		wg.Go(func() { out.Targets[i] = pf.checkNode(ctx, to, rules) })
	}
	wg.Wait()
	return out, nil
}

// candidates returns the target, or all other nodes if it is empty.
func (d *Source) candidates(target string) ([]model.Node, error) {
	if target == "" {
		return slices.DeleteFunc(d.Roster.Hosts(), func(n model.Node) bool { return n.Name == d.Node }), nil
	}
	to, err := d.Roster.Host(target)
	if err != nil {
		return nil, model.Invalidf("target", "%v", err)
	}
	return []model.Node{to}, nil
}

// checkGuest returns the reasons why the guest cannot migrate at all, and determines the disks to copy.
func (pf *preflight) checkGuest(ctx context.Context) (blockers []api.MigrationIssue) {
	id := pf.guest.ID
	_, locked := pf.checkState(pf.guest, true)
	paused := pf.checkRestart(ctx, pf.guest, true)
	for _, err := range []error{pf.Allowed(pf.Node, id), pf.needQuorum(id), locked, paused, pf.checkNotBusy()} {
		if err != nil {
			blockers = append(blockers, issue(api.IssueGuest, err))
		}
	}
	migrating, err := pf.localDisksToMigrate(ctx, pf.guest, pf.process, pf.set, pf.storage)
	invalid := new(model.InvalidError)
	switch {
	case errors.As(err, &invalid) && invalid.Param == "targetstorage":
		pf.targetStorageErr = errors.New(invalid.Msg)
	case err != nil:
		blockers = append(blockers, issue(api.IssueDisks, err))
	}
	pf.migrating = migrating
	return blockers
}

// checkNotBusy reports an operation that holds the guest's lock, unless a migration would wait for it.
func (pf *preflight) checkNotBusy() error {
	by, held := pf.Tasks.Locks.Holders()[pf.guest.ID]
	if !held || slices.Contains([]string{
		guest.LockReplication, guest.LockDeviceSync, guest.LockUnprotect, guest.LockCleanup, guest.LockConfig,
		guest.LockResize,
	}, by) {
		return nil
	}
	return fmt.Errorf("guest %s is busy (%s); wait for the operation to finish", pf.guest.ID, by)
}

func (pf *preflight) checkNode(ctx context.Context, to model.Node, rules haRules) api.MigrationTarget {
	t := api.MigrationTarget{Node: to.Name}
	if err := pf.checkOnline(to.Name); err != nil {
		t.Reasons = append(t.Reasons, issue(api.IssueOffline, err))
	}
	if err := pf.CheckTarget(to.Name); err != nil {
		t.Reasons = append(t.Reasons, issue(api.IssueMaintenance, err))
	}
	pf.checkStorages(&t)
	if len(t.Reasons) == 0 && !pf.blocked {
		pf.askTarget(ctx, to, &t)
	}
	rules.check(&t, pf.revertReason(pf.guest.ID, to.Name))
	t.Eligible = len(t.Reasons) == 0 && !pf.blocked
	job, replicated := pf.replicasOn(pf.guest, to.Name, pf.migrating)
	last := pf.Replication.State(job.ID)
	t.Replicated = t.Replicated || len(replicated) > 0 && last.Source == pf.Node && last.Sync != 0 &&
		!slices.ContainsFunc(qemumigrate.MirroredDisks(pf.migrating), func(x qemumigrate.Disk) bool {
			unsent := !slices.Contains(replicated, x) || !slices.Contains(last.Volumes, x.Volume)
			own := func(d pveconf.Prop) bool { return d.Value == x.Volume }
			return unsent && slices.ContainsFunc(pf.guest.Config.OwnDisks(), own)
		})
	return t
}

// checkStorages lists every storage that the node is not configured to use. The node itself would name only the first.
func (pf *preflight) checkStorages(t *api.MigrationTarget) {
	need := func(name, code string) {
		if slices.Contains(t.UnavailableStorages, name) ||
			slices.ContainsFunc(pf.set.All, func(s pveconf.Storage) bool {
				return s.ID == name && !s.Disable && s.OnNode(t.Node)
			}) {
			return
		}
		t.UnavailableStorages = append(t.UnavailableStorages, name)
		t.Reasons = append(t.Reasons, issue(code, fmt.Errorf("storage '%s' is not available on node %s", name, t.Node)))
	}
	disks := state.DisksWithPending(pf.guest.Config)
	if pf.process != nil {
		disks = qemuvm.DisksOf(pf.process.Spec())
	}
	for _, name := range pf.set.NamesOf(slices.DeleteFunc(slices.Clone(disks), isLocal(pf.set))) {
		need(name, api.IssueStorage)
	}
	if pf.targetStorageErr != nil {
		t.Reasons = append(t.Reasons, issue(api.IssueTargetStorage, pf.targetStorageErr))
	}
	for _, x := range pf.migrating {
		need(x.Storage, api.IssueTargetStorage)
	}
}

// askTarget has the node run its own checks.
func (pf *preflight) askTarget(ctx context.Context, to model.Node, t *api.MigrationTarget) {
	r := api.MigrateRequest{Target: to.Name, Online: true, TargetStorage: pf.storage}
	migrating, err := pf.withoutReplicated(ctx, pf.guest.ID, to.Name, pf.migrating)
	t.Replicated = err == nil && len(migrating) < len(pf.migrating)
	var notice string
	if err == nil {
		_, notice, _, err = pf.negotiate(ctx, r, pf.guest, pf.process, migrating)
	}
	if err != nil {
		why := strings.TrimPrefix(err.Error(), refusalPrefix(to.Name, pf.guest.ID))
		t.Reasons = append(t.Reasons, api.MigrationIssue{Code: api.IssueRefused, Message: why})
	}
	if slow := pf.copiedWhileDown(to.Name); len(slow) > 0 {
		t.Warnings = append(t.Warnings,
			issue(api.IssueDisks,
				fmt.Errorf("volumes with snapshots are copied during the downtime unless they are replicated: %s",
					strings.Join(slow, ", "))))
	}
	if notice != "" {
		notice = strings.TrimPrefix(notice, "WARN: ")
		t.Warnings = append(t.Warnings, api.MigrationIssue{Code: api.IssueSettings, Message: notice})
	}
}

// copiedWhileDown lists the volumes of a running container that cannot be copied to a node before its shutdown.
func (pf *preflight) copiedWhileDown(node string) (volumes []string) {
	c := pf.container(pf.guest.ID)
	_, replicated := pf.replicasOn(pf.guest, node, pf.migrating)
	for _, x := range pf.migrating {
		if c != nil && x.Node == "" && hasOpen(c, x.Volume) && !slices.Contains(replicated, x) {
			volumes = append(volumes, x.Volume)
		}
	}
	return volumes
}

func issue(code string, err error) api.MigrationIssue {
	return api.MigrationIssue{Code: code, Message: err.Error()}
}

func isLocal(set storages.Set) func(pveconf.Disk) bool {
	return func(d pveconf.Disk) bool { return set.LocalReason([]pveconf.Disk{d}) != "" }
}

// localDisks lists the volumes on storages that are not shared.
func localDisks(conf *pveconf.Guest, set storages.Set) (disks []api.LocalDisk) {
	for _, d := range slices.Concat(state.DisksWithPending(conf), provision.UnusedDisks(conf)) {
		listed := slices.ContainsFunc(disks, func(o api.LocalDisk) bool { return o.Volume == d.Volume })
		if _, isVolume := state.VolumeStorage(d.Volume); isVolume && !listed && isLocal(set)(d) {
			disks = append(disks, api.LocalDisk{
				Key: d.Key, Volume: d.Volume, Size: d.Size, CDROM: d.CDROM, Unused: strings.HasPrefix(d.Key, "unused"),
			})
		}
	}
	return disks
}
