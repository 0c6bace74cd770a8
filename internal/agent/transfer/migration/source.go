package migration

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/agent/transfer/syncrep"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp"
)

// Shared has the dependencies of both [Source] and [Target].
type Shared struct {
	Node      string
	Dir       string // state files and QEMU's sockets
	Store     store.Store
	Processes *guest.Table
	Storages  *storages.Service
	Host      *hostinfo.Host
	Runtime   *qemuvm.Runtime
	Claims    *qemumigrate.Claims
	// Leftovers cleans up the volumes of guests that migrate with local disks.
	Leftovers *Leftovers
	// Synchronous manages the synchronous replicas, whose disks need not be copied.
	Synchronous *syncrep.Service
	// Containers may be nil if there are none.
	Containers Containers
	// Start starts a container after a restart migration. The caller holds the guest's lock.
	Start func(ctx context.Context, id model.VMID, logf guest.Logf) error
	// DryRunStart returns an error if this node could not start a guest of another node now. It changes nothing.
	DryRunStart func(ctx context.Context, id model.VMID, conf *pveconf.Guest) error
}

// migratingVM implements qemumigrate.QEMU.
type migratingVM struct {
	*qemuvm.VM
	conn        *qmp.Conn
	synchronous *syncrep.Service
}

// QMP implements qemumigrate.QEMU.
func (q migratingVM) QMP() *qmp.Conn { return q.conn }

// CopyChanges implements qemumigrate.QEMU.
func (q migratingVM) CopyChanges(ctx context.Context, c block.Changes) error {
	c.Socket = q.Spec().NBDSocket()
	return block.Of(q.VM).CopyChanges(ctx, c)
}

// Destroy implements qemumigrate.QEMU. Freeing a guest's memory takes a while, so the process first gets the lowest CPU
// priority.
func (q migratingVM) Destroy(ctx context.Context) error {
	_ = q.SetPriority(qemu.PriorityLow) // best effort
	if err := q.Kill(ctx); err != nil {
		return err
	}
	if err := q.Entry.WaitCleaned(ctx); err != nil {
		return err
	}
	return q.DropKeys(ctx)
}

// deps returns the dependencies of both sides of a live migration on this node.
func (m *Shared) deps(log func(model.VMID, string)) qemumigrate.Deps {
	return qemumigrate.Deps{
		Node: m.Node, Store: m.Store, States: qemumigrate.StateDir{Dir: m.Dir}, Claims: m.Claims,
		Config: migrate.Defaults(),
		Log:    log, Find: m.find, CheckMultipath: network.CheckMultipath,
	}
}

func (m *Shared) find(ctx context.Context, id model.VMID) (qemumigrate.QEMU, error) {
	if err := m.Processes.Unknown(id); err != nil {
		return nil, err
	}
	p := qemuvm.Of(m.Processes.Get(id))
	if p == nil {
		return nil, model.Errorf(model.ErrNotFound, "guest %s is not running on %s", id, m.Node)
	}
	conn, err := p.Process.QMP(ctx)
	if err != nil {
		return nil, err
	}
	return migratingVM{p, conn, m.Synchronous}, nil
}

// SourceDeps are the dependencies of [Source].
type SourceDeps struct {
	*Shared
	Files    state.Guests
	Roster   state.Roster
	Quorate  func() bool
	Cache    *storecache.Cache
	Liveness guest.Observer
	Tasks    guest.Tasks
	Peers    *peer.Client
	// Queue orders the migrations of HA and of drains.
	Queue *Queue
	// Replication knows which nodes have replicas of guests' disks.
	Replication *replication.Scheduler
	History     *history.DB
	Hooks       *guest.Hooks
	// Allowed returns an error if a user may not migrate a guest.
	Allowed func(node string, id model.VMID) error
	// WhyHAReverts returns the reason why HA would at once migrate a guest away from a target again, or "".
	WhyHAReverts func(id model.VMID, target string) string
	// SaveSnippets makes a guest's local snippets available to other nodes.
	SaveSnippets func(ctx context.Context, id model.VMID)
}

// Source migrates this node's guests to other nodes.
type Source struct{ SourceDeps }

// NewSource returns a new [Source]. It starts nothing.
func NewSource(d SourceDeps) *Source {
	return &Source{SourceDeps: d}
}

// remoteAgent implements qemumigrate.Peer with requests to the agent (the per-node daemon) of another node.
type remoteAgent struct {
	peers *peer.Client
	node  string
}

// Prepare implements qemumigrate.Peer.
func (p remoteAgent) Prepare(ctx context.Context, r qemumigrate.PrepareRequest) (qemumigrate.PrepareResponse, error) {
	return p.peers.Call[qemumigrate.PrepareResponse](ctx, p.node, "migrate/prepare", r)
}

// Abort implements qemumigrate.Peer.
func (p remoteAgent) Abort(ctx context.Context, r qemumigrate.AbortRequest) error {
	_, err := p.peers.Call[struct{}](ctx, p.node, "migrate/abort", r)
	return err
}

// Confirm implements qemumigrate.Peer.
func (p remoteAgent) Confirm(ctx context.Context, r qemumigrate.ConfirmRequest) error {
	_, err := p.peers.Call[struct{}](ctx, p.node, "migrate/confirm", r)
	return err
}

// Busy implements qemumigrate.Peer.
func (p remoteAgent) Busy(ctx context.Context, r qemumigrate.BusyRequest) (bool, error) {
	return p.peers.Call[bool](ctx, p.node, "migrate/busy", r)
}

// Migrate implements api.Guests.
func (d *Source) Migrate(ctx context.Context, id model.VMID, r api.MigrateRequest) (string, error) {
	if err := d.Allowed(d.Node, id); err != nil {
		return "", err
	}
	if err := d.CheckTarget(r.Target); err != nil {
		return "", err
	}
	if why := d.revertReason(id, r.Target); why != "" {
		return "", model.Errorf(model.ErrBusy, "cannot migrate guest %s to %s: %s", id, r.Target, why)
	}
	return d.Begin(ctx, id, r, func(context.Context, *task.Task) error { return nil })
}

// CheckTarget refuses a witness (a node that only votes) and a node in maintenance mode.
func (d *Source) CheckTarget(target string) error {
	if d.Roster.IsWitness(target) {
		return state.WitnessError(target)
	}
	asked, err := storecache.Get[ha.NodeRequest](d.Cache.Snapshot(), model.HARequestPrefix+target)
	if err == nil && asked.Value.Maintenance {
		return model.Errorf(model.ErrBusy, "node %s is in maintenance mode and does not accept guests; "+
			"choose another node, or run `sauh ha maintenance off %s`", target, target)
	}
	return nil
}

// Begin checks a migration and starts its task. The task begins by calling first under the guest's lock, and fails if
// that returns an error.
func (d *Source) Begin(
	ctx context.Context, id model.VMID, r api.MigrateRequest, first func(context.Context, *task.Task) error,
) (string, error) {
	target := r.Target
	f, err := d.Files.Readable(id)
	if err != nil {
		return "", err
	}
	if err := d.needQuorum(id); err != nil {
		return "", err
	}
	if target == d.Node {
		return "", model.Invalidf("target", "guest %s is already on %s", id, target)
	}
	if _, err := d.Roster.Host(target); err != nil {
		return "", model.Invalidf("target", "%v", err)
	}
	p, err := d.checkState(f, r.Online)
	if err != nil {
		return "", err
	}
	if err := d.checkRestart(ctx, f, r.Restart); err != nil {
		return "", err
	}
	set, err := d.Storages.Cached()
	if err != nil {
		return "", err
	}
	migrating, err := d.localDisksToMigrate(ctx, f, p, set, r.TargetStorage)
	if err == nil {
		migrating, err = d.withoutReplicated(ctx, id, target, migrating)
	}
	if err != nil {
		return "", err
	}
	settings, notice, check, err := d.negotiate(ctx, r, f, p, migrating)
	if err != nil {
		return "", err
	}
	accepted := acceptance{request: check, at: time.Now()}
	return d.Tasks.Start(ctx, taskType(f.Kind()), id, guest.LockMigration+target, func(
		ctx context.Context, t *task.Task,
	) error {
		if err := first(ctx, t); err != nil {
			return err
		}
		var targets []string
		for _, x := range migrating {
			targets = append(targets, x.Storage)
		}
		release, err := d.Storages.Hold(ctx, "migration of guest "+id.String(), targets...)
		if err != nil {
			return err
		}
		defer release()
		f, err := d.recheckDisks(ctx, f, p, r, migrating)
		if err == nil { // it may have been started before the lock was taken
			err = d.checkRestart(ctx, f, r.Restart)
		}
		if err == nil && len(migrating) > 0 {
			err = d.Leftovers.forgetReattached(ctx, id, migrating)
		}
		switch c := d.container(id); {
		case err != nil:
		case c != nil:
			err = d.migrateRestart(ctx, f, c, r, settings, check, t)
		case p == nil && len(migrating) > 0:
			err = d.migrateStopped(ctx, f, target, settings, migrating, t)
		case p == nil:
			err = d.MigrateOffline(ctx, id, target, t)
		default:
			if notice != "" {
				t.Logf("%s", notice)
			}
			err = d.migrateOnline(ctx, f, p, target, settings, accepted, t)
		}
		if err == nil {
			d.sendHistory(ctx, id, target, t.Logf)
		}
		if len(migrating) > 0 && !errors.Is(err, qemumigrate.ErrAbandoned) {
			d.Replication.EndMigration(ctx, id, target)
		}
		return err
	})
}

func taskType(kind model.GuestKind) string {
	if kind == model.CT {
		return "vzmigrate"
	}
	return "qmigrate"
}

func (d *Source) needQuorum(id model.VMID) error {
	if !d.Quorate() {
		return state.WriteError("guest "+id.String(), store.ErrNoQuorum)
	}
	return nil
}

// checkState returns the process of a running VM, nil for any other guest, or why the guest's state does not allow a
// migration. For a container, see also checkRestart.
func (d *Source) checkState(f state.Guest, online bool) (*qemuvm.VM, error) {
	if err := d.Processes.Unknown(f.ID); err != nil {
		return nil, err
	}
	if lock := f.Config.Lock(); lock != "" && lock != disks.LockSuspended {
		return nil, model.Errorf(model.ErrBusy, "%s is locked (%s)", f.Kind().Noun(), lock)
	}
	p := qemuvm.Of(d.Processes.Get(f.ID))
	if p == nil {
		return nil, nil
	}
	if !online {
		return nil, model.Invalidf("online", "can't migrate running VM without --online")
	}
	if moving := p.Moving(); moving != nil {
		return nil, model.Errorf(model.ErrBusy, "a disk move to %s is in progress for guest %s; wait for it to finish",
			moving.To.ID, f.ID)
	}
	return p, nil
}

// negotiate determines the settings of a migration, as config does, and asks the target whether it accepts them.
func (d *Source) negotiate(
	ctx context.Context, r api.MigrateRequest, f state.Guest, p *qemuvm.VM, migrating []qemumigrate.Disk,
) (settings migrate.Config, notice string, check CheckRequest, err error) {
	if err := d.checkOnline(r.Target); err != nil {
		return settings, "", check, err
	}
	if err := d.checkNetworks(f, r.Target); err != nil {
		return settings, "", check, err
	}
	if p != nil {
		if err := d.checkSnapshots(f, r.Target, migrating); err != nil {
			return settings, "", check, err
		}
	}
	if err := d.checkRawSnapshots(ctx, f, r.Target, migrating); err != nil {
		return settings, "", check, err
	}
	if settings, notice, err = d.config(r, f, p, migrating); err != nil {
		return settings, "", check, err
	}
	if settings.DiskBandwidth, err = d.diskBandwidth(r, f.Config, migrating); err != nil {
		return settings, "", check, err
	}
	if check, err = d.checkRequest(ctx, f, p); err != nil {
		return settings, "", check, err
	}
	check.Stream, check.Disks = settings.Stream, migrating
	response, err := d.ask(ctx, r.Target, check)
	if settings.Stream.Relay && !response.Relay {
		var warning string
		settings.Stream, warning = withoutRelay(settings.Stream, r, p.Spec().QEMU)
		// A request for channels rules out post-copy, so only one of the two is set.
		check.Stream, notice = settings.Stream, cmp.Or(warning, notice)
	}
	return settings, notice, check, err
}

// localDisksToMigrate returns the local disks that migrate with the guest; see runningDisks. If all attached disks are
// shared, unused local volumes stay behind, so that they do not delay the migration.
func (d *Source) localDisksToMigrate(
	ctx context.Context, f state.Guest, p *qemuvm.VM, set storages.Set, targets string,
) ([]qemumigrate.Disk, error) {
	to, err := pveconf.ParseStorageMap(targets)
	if err != nil {
		return nil, err
	}
	all, tpm := append(state.DisksWithPending(f.Config), storages.SnapshotDisks(f.Config)...), false
	if p != nil {
		all = append(all, qemuvm.DisksOf(p.Spec())...)
		tpm = slices.ContainsFunc(p.Spec().Disks, func(d qemu.Disk) bool { return d.TPM != "" })
	}
	if err := cmp.Or(checkTies(f), checkCDs(f.ID, all, set)); err != nil {
		return nil, err
	}
	if set.LocalReason(all) == "" && !tpm {
		return nil, nil
	}
	var migrating []qemumigrate.Disk
	switch {
	case f.Kind() == model.CT:
		migrating, err = d.containerDisks(ctx, f, set, to)
	case p == nil:
		migrating, err = stoppedDisks(f.ID, f.Config, set, to)
	default:
		migrating, err = runningDisks(ctx, f.Config, p.Spec(), set, to)
	}
	for _, x := range migrating { // the cleanup after the migration deletes it here
		if user := d.Storages.UserOf(x.Volume, f.ID); user != "" {
			return nil, model.Errorf(model.ErrBusy,
				"cannot migrate guest %s with %s, which is also in use as %s; detach it from one of the guests first",
				f.ID, x.Volume, user)
		}
	}
	return migrating, err
}

// recheckDisks reads a guest's configuration again under its lock, because it may have got a snapshot since f was read.
// It returns an error if the local disks no longer match migrating.
func (d *Source) recheckDisks(
	ctx context.Context, f state.Guest, p *qemuvm.VM, r api.MigrateRequest, migrating []qemumigrate.Disk,
) (state.Guest, error) {
	conf, err := state.GuestEditor{Node: d.Node, Store: d.Store}.Read(ctx, f.ID)
	if err != nil {
		return f, err
	}
	f.Config = conf
	set, err := d.Storages.Cached()
	if err != nil {
		return f, err
	}
	now, err := d.localDisksToMigrate(ctx, f, p, set, r.TargetStorage)
	if err == nil {
		now, err = d.withoutReplicated(ctx, f.ID, r.Target, now)
	}
	if err == nil && !slices.EqualFunc(now, migrating, sameDisk) {
		err = model.Errorf(model.ErrBusy, "the disks of guest %s were modified concurrently; retry", f.ID)
	}
	return f, err
}

// sameDisk ignores the amount of data, which changes while the guest writes.
func sameDisk(a, b qemumigrate.Disk) bool {
	a.Used = b.Used
	return a == b
}

// config returns the settings for migrating a guest with the given local disks. p is its process, or nil if it is
// stopped. notice is as in migrationConfig. An unreadable datacenter.cfg is an error, because it may require more than
// the defaults.
func (d *Source) config(
	r api.MigrateRequest, f state.Guest, p *qemuvm.VM, migrating []qemumigrate.Disk,
) (settings migrate.Config, notice string, err error) {
	dc, _, err := state.DecodeConfig(d.Cache.Snapshot(), state.DatacenterKey, pveconf.ParseDatacenter)
	if err != nil {
		return migrate.Config{}, "", err
	}
	wanted, err := dc.Migration()
	if err != nil {
		return migrate.Config{}, "", state.InFile(state.DatacenterKey, err)
	}
	if p == nil { // no memory is migrated
		return migrationConfig(r, f.Config, wanted, false, nil)
	}
	var tooOld error
	if s := p.Spec(); s.QEMU.Known() && !s.QEMU.Supported() {
		tooOld = fmt.Errorf("the guest still runs on QEMU %s", s.QEMU)
		if s.Accel == qemu.TCG && s.QEMU.Major < 8 {
			return settings, "", model.Errorf(model.ErrInvalid, "%v, which corrupts memory in a live migration "+
				"without KVM; restart it with `sauh vm reboot`, or migrate it offline", tooOld)
		}
	}
	settings, notice, err = migrationConfig(r, f.Config, wanted, len(qemumigrate.MirroredDisks(migrating)) > 0, tooOld)
	settings.Stream.Relay = settings.Stream.Secure && !settings.Stream.Postcopy
	if r.Compression == "" && settings.Stream.Compression != "" && !d.isSlow(settings) {
		settings.Stream.Compression = ""
	}
	return settings, notice, err
}

func (d *Source) migrateOnline(
	ctx context.Context, f state.Guest, p *qemuvm.VM, target string, settings migrate.Config, accepted acceptance,
	t *task.Task,
) error {
	id, check := f.ID, accepted.request
	// The target must get the devices that the guest has now.
	if err := p.Reconcile(ctx); err != nil {
		return err
	}
	check.Machine = state.MustJSON(p.MigratingSpec())
	deps := d.deps(func(_ model.VMID, line string) { t.Logf("%s", line) })
	deps.Config = settings
	share := d.Queue.shareMiB() << 20
	deps.Config.Bandwidth = pveconf.LowerLimit(settings.Bandwidth, share)
	deps.Config.DiskBandwidth = pveconf.LowerLimit(settings.DiskBandwidth, share)
	migrating, free, err := d.prepareReplicas(storage.WithBandwidth(ctx, deps.Config.DiskBandwidth), f, p, target,
		check.Disks, t)
	defer free()
	if err != nil {
		return err
	}
	check.Disks = migrating
	set, err := d.Storages.Cached()
	if err != nil {
		return err
	}
	content, err := d.Runtime.ReadMedia(ctx, id, check.Disks, set)
	if err != nil {
		return err
	}
	if err := d.recordLeftovers(id, check.Disks, false); err != nil {
		return err
	}
	err = qemumigrate.Source(ctx, qemumigrate.SourceDeps{
		Deps:     deps,
		Peer:     remoteAgent{d.Peers, target},
		Stopping: t.Stopping(),
		Check: func(ctx context.Context, _ qemumigrate.Request) error {
			if accepted.covers(check, time.Now()) {
				return nil
			}
			return d.AskTarget(ctx, target, check)
		},
		Send: func(ctx context.Context, x qemumigrate.Disk) (string, error) {
			return d.transferVolume(ctx, id, target, x, deps.Config.DiskBandwidth, t)
		},
		PID:      p.PID(),
		Progress: t.Progress,
	}, qemumigrate.Request{
		VMID: id, Target: target, Task: t.UPID(), Machine: check.Machine, Disks: check.Disks, Content: content,
		StartTimeout: p.Spec().StartTimeout(),
	})
	if err != nil && slices.ContainsFunc(check.Disks, func(x qemumigrate.Disk) bool { return x.Since != "" }) {
		stopTrackingWrites(ctx, p, check.Disks, t.Logf)
	}
	if err == nil {
		d.recordFinalMarks(check.Disks)
		if cleanupErr := d.recordLeftovers(id, check.Disks, true); cleanupErr != nil {
			t.Logf("WARN: unused volumes also remain on this node: %v", cleanupErr)
		}
	}
	if !errors.Is(err, qemumigrate.ErrAbandoned) {
		if cleanupErr := d.Leftovers.clear(ctx, id, t.Logf); cleanupErr != nil {
			t.Logf("NOTE: %v; will retry", cleanupErr)
		}
	}
	if err == nil {
		d.notifyPanic(ctx, id, p, target, t.Logf)
	}
	return err
}

// MigrateOffline moves the configuration of a stopped guest to target.
func (d *Source) MigrateOffline(ctx context.Context, id model.VMID, target string, t *task.Task) error {
	if err := d.moveConfigFile(ctx, id, target, 0, nil); err != nil {
		return err
	}
	t.Logf("guest %s is stopped; moved its configuration to %s", id, target)
	return nil
}

// moveConfigFile moves a stopped guest's configuration to another node. intent is the revision of the migration record,
// which the transaction deletes, or 0 for none. volumes has the new IDs of the copied volumes.
func (d *Source) moveConfigFile(
	ctx context.Context, id model.VMID, target string, intent int64, volumes map[string]string,
) error {
	if d.Processes.Get(id) != nil {
		return model.Errorf(model.ErrBusy, "guest %s has been started in the meantime; retry the migration", id)
	}
	o, err := guest.ReadOwnership(ctx, d.Store, d.Storages, id, d.Node)
	if err != nil {
		return err
	}
	node, err := d.Store.Get(ctx, model.NodePrefix+target, store.Linearizable)
	if err != nil {
		return state.WriteError("migrate guest "+id.String(), err)
	}
	to, protected := o.Kind().ConfigKey(target, id), model.ProtectedPrefix+id.String()
	txn := store.Txn{
		If: []store.Cond{
			{Key: o.Config.Key, Revision: o.Config.ModRevision},
			{Key: to},
			{Key: model.IntentPrefix + id.String(), Revision: intent},
			{Key: protected, Revision: o.Protected.Revision},
			{Key: model.NodePrefix + target, Revision: node.ModRevision},
		},
		Then: []store.Op{store.Delete(o.Config.Key), store.Put(to, pveconf.RenameVolumes(o.Config.Value, volumes))},
	}
	if intent != 0 {
		txn.Then = append(txn.Then, store.Delete(model.IntentPrefix+id.String()))
	}
	if o.Protected.Revision != 0 {
		txn.Then = append(txn.Then, store.Put(protected, state.MustJSON(model.Protected{Node: target})))
	}
	return d.Synchronous.CommitStopped(ctx, txn, id, o.Config, target)
}

// CheckRequest asks a target whether it can accept a guest.
type CheckRequest struct {
	VMID    model.VMID         `json:"vmid"`
	Kind    model.GuestKind    `json:"kind,omitempty"` // "" is a VM
	Config  []byte             `json:"config"`
	Running bool               `json:"running"`
	Machine []byte             `json:"machine,omitempty"` // the running QEMU's own qemu.Spec, in JSON
	Accel   string             `json:"accel,omitempty"`   // of the running QEMU
	QEMU    string             `json:"qemu,omitempty"`    // the source's version, which a target with 0.2.0 checks
	CPU     []string           `json:"cpu,omitempty"`     // the features of cpu.Features that the guest's vCPUs have
	Stream  migrate.Stream     `json:"stream"`
	Disks   []qemumigrate.Disk `json:"disks,omitempty"` // the local disks that migrate
	// InUse is how much memory and swap space the guest's process uses on the source, in bytes, or 0 if that is
	// unknown. Huge pages do not count.
	InUse int64 `json:"in_use,omitempty"`
	// HostCPU is the source's CPU, for a VM that runs or is hibernated.
	HostCPU qemu.HostCPU `json:"host_cpu,omitzero"`
	// Clone means that the guest is yet to be created, and will have other volumes than those in Config.
	Clone bool `json:"clone,omitempty"`
	// Start means that the guest will be stopped here and started on the target. Handover means that HA does so by
	// moving only the configuration, so that nothing but the start needs a check. A target that does not know these
	// fields checks as for any migration.
	Start    bool `json:"start,omitempty"`
	Handover bool `json:"handover,omitempty"`
}

// CheckResponse is the response of a target that accepts a guest.
type CheckResponse struct {
	// Relay confirms migrate.Stream.Relay, which a node with release 0.2.0 ignores.
	Relay bool `json:"relay,omitempty"`
}

// acceptance is a request that the target has accepted.
type acceptance struct {
	request CheckRequest
	at      time.Time
}

// acceptanceLifetime covers the start of a task, but no wait in the queue. The target admits the guest again when it
// starts QEMU.
const acceptanceLifetime = 100 * time.Millisecond

// covers reports whether the target need not be asked about r again. A request with disks is always repeated, because
// their description can change in place.
func (a acceptance) covers(r CheckRequest, now time.Time) bool {
	return now.Sub(a.at) < acceptanceLifetime && len(r.Disks) == 0 && reflect.DeepEqual(a.request, r)
}

func (d *Source) checkRequest(ctx context.Context, f state.Guest, p *qemuvm.VM) (r CheckRequest, err error) {
	r = CheckRequest{VMID: f.ID, Config: f.Raw}
	if f.Kind() == model.CT {
		r.Kind, r.Running = model.CT, d.Processes.Get(f.ID) != nil
		r.Start = r.Running
	}
	if p != nil {
		s := p.MigratingSpec()
		r.Running, r.Machine, r.Accel, r.QEMU = true, state.MustJSON(s), s.Accel, d.Host.QEMUVersion()
		resident, merr := sys.ProcessMemory(p.PID())
		swapped, serr := sys.ProcessSwap(p.PID())
		if merr == nil && serr == nil { // otherwise the target counts the guest's whole memory
			r.InUse = resident + swapped
		}
		r.HostCPU = d.Host.CPU(s.Accel)
		r.CPU, err = p.CPUFeatures(ctx)
	} else if f.Config != nil && f.Config.Suspended() != nil {
		r.HostCPU = d.Host.CPU(qemu.KVM)
	}
	return r, err
}

func (d *Source) checkOnline(target string) error {
	if !d.Liveness.Online(target) {
		return model.Errorf(model.ErrUnavailable,
			"node %s is not online; run `sauh cluster status` to see which nodes are online", target)
	}
	return nil
}

// AskTarget asks the target whether it accepts a guest. It fails if the target is offline.
func (d *Source) AskTarget(ctx context.Context, target string, r CheckRequest) error {
	_, err := d.ask(ctx, target, r)
	return err
}

func (d *Source) ask(ctx context.Context, target string, r CheckRequest) (CheckResponse, error) {
	if err := d.checkOnline(target); err != nil {
		return CheckResponse{}, err
	}
	if r.Start {
		d.SaveSnippets(ctx, r.VMID)
	}
	path := "migrate/check"
	if r.Kind == model.CT {
		path = checkContainerPath
	}
	ctx, cancel := context.WithTimeout(ctx, d.Storages.Timeout())
	defer cancel()
	return d.Peers.Call[CheckResponse](ctx, target, path, r)
}
