package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/admin/acme"
	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/admin/readdress"
	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/admin/removal"
	"sauh.dev/sauh/internal/agent/admin/replicasetup"
	"sauh.dev/sauh/internal/agent/admin/update"
	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/backup/backups"
	"sauh.dev/sauh/internal/agent/backup/filerestore"
	"sauh.dev/sauh/internal/agent/backup/references"
	"sauh.dev/sauh/internal/agent/backup/restore"
	"sauh.dev/sauh/internal/agent/backup/vzdump"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/audittrail"
	"sauh.dev/sauh/internal/agent/cluster/clusteraddress"
	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/sdnadmin"
	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/cluster/tasklog"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/ha/diskfault"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/ha/nodestatus"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/agent/node/events"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/node/liveness"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/agent/runtime/inventory"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/diskadmin"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/agent/transfer/syncrep"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage/zfs"
)

// Member holds the components that run while this node belongs to a cluster. [Member.Wire] creates them, openMember
// starts the store and its cache, activate starts the rest, and [Member.Close] stops everything except the guests.
//
// Each component is a field of its layer, which is the folder of its package. Each layer embeds the one below it, so a
// layer's methods reach only its own and lower components, while a Member reaches all of them. The fields are exported
// for the test fixture in agenttest; no component knows about Member.
type Member struct {
	adminLayer

	Backend server.Backend
	Handler http.Handler // the API on top of Backend
	servers []*http.Server
	// cacheLoaded is set once Cache has read the store.
	cacheLoaded atomic.Bool

	Cancel   context.CancelFunc // cancels Ctx
	Routines sync.WaitGroup
	// Lease renewal has its own context, because it must continue after Ctx is cancelled; see Close.
	leaseCtx    context.Context //nolint:containedctx // as Ctx
	cancelLease context.CancelFunc
	renewals    sync.WaitGroup
}

// base holds the fields that are set before the first component is created.
type base struct {
	Identity
	Log        *slog.Logger
	Ctx        context.Context //nolint:containedctx // cancelled when the member is closed
	Store      membership.Store
	Hybrid     *hybrid.Store // what Store writes to, or nil in tests with an in-memory store
	CustomCert *certs.Custom

	WorkerWake  chan struct{} // wakes the HA worker after a local change
	ManagerWake chan struct{} // wakes the HA manager after a change of the quorum or the lease
}

// nodeLayer follows the store (the cluster's etcd) and holds this node's lease, its time-limited permission to run
// HA-managed guests.
type nodeLayer struct {
	base
	Cache    *storecache.Cache
	Journal  *configfs.Journal
	Events   *events.Journal
	Liveness *liveness.Liveness
	History  *history.DB
}

// protocolLayer coordinates operations on the disks of guests.
type protocolLayer struct {
	nodeLayer
	Arbiters *arbiter.Guests
	DiskOps  *disks.Service
}

// clusterLayer is the state that all nodes share: members, storages, networks and users.
type clusterLayer struct {
	protocolLayer
	Audit       *audittrail.Trail
	TaskCopies  *tasklog.Copies
	Roster      state.Roster
	Guests      state.Guests
	Peers       *peer.Client
	Directory   *voting.Directory  // nil if Hybrid is nil
	Voting      *voting.Controller // nil if Hybrid is nil
	Recoverable *recoverable.Checker

	Storages *storages.Service
	Snippets *snippets.Service
	Images   *images.Service

	Filter         *nicfilter.Filter
	NodeFilter     *nicfilter.NodeFilter
	FirewallLog    *nicfilter.PacketLog
	GuestNetworks  *guestnet.Service
	SDN            *sdnadmin.Service
	ClusterAddress *clusteraddress.Service

	Accounts  *accounts.Service
	Sessions  *accounts.Sessions
	RealmSync *realmsync.Service
	Quotas    *quotas.Service
}

// guestLayer locks, starts, tracks and stops guests of any kind.
type guestLayer struct {
	clusterLayer
	Tasks      guest.Tasks
	Resources  *guest.Resources
	Hooks      *guest.Hooks
	Processes  *guest.Table
	Memory     *guest.Memory
	Protector  *guest.Protector
	Volumes    *guest.Volumes
	Starter    *lifecycle.Starter
	Power      *lifecycle.Power
	Membership *membership.Service
	// leaving is set while the node leaves the cluster or shuts down: it accepts no migrations then.
	leaving atomic.Bool
}

// runtimeLayer runs VMs and containers, and lists, measures, creates and edits them.
type runtimeLayer struct {
	guestLayer
	Runtime          *qemuvm.Runtime
	Hotplug          *qemuvm.Hotplug
	Thaws            *qemuvm.Thaws
	Balloons         *qemuvm.Balloons
	Containers       *lxcct.Service
	ContainerVolumes *lxcct.Volumes

	Inventory *inventory.Inventory
	Addresses *addresses.Observer
	Metrics   *metrics.Collector

	Creator     *provision.Creator
	Editor      *provision.Editor
	Importer    *provision.Importer
	Provisioner *provision.Provisioner
}

// transferLayer moves guests and their disks between nodes and storages.
type transferLayer struct {
	runtimeLayer
	Synchronous     *syncrep.Service
	Replicas        *replication.Replicas
	Replication     *replication.Scheduler
	Leftovers       *migration.Leftovers
	Queue           *migration.Queue
	MigrationTarget *migration.Target
	MigrationSource *migration.Source
	Disks           *diskadmin.Service
}

// backupLayer backs up and restores guests.
type backupLayer struct {
	transferLayer
	BackupEngine backup.Engine
	Backups      *backups.Catalog
	BackupFiles  *filerestore.Service
	BackupRuns   *vzdump.Service
	BackupJobs   *backupjobs.Service
	References   *references.Service
	Restores     *restore.Service
}

// haLayer detects failures, fences nodes and recovers their guests.
type haLayer struct {
	backupLayer
	Heartbeats *fencing.Heartbeats
	Fencing    *fencing.Fencer
	Failovers  *failover.Service

	Health     *nodestatus.Health
	Load       *nodestatus.Load
	Idle       *nodestatus.Idle
	Bridges    nodestatus.Bridges
	DiskFaults *diskfault.Service

	Manager  *hacontrol.Manager
	Worker   *hacontrol.Worker
	Verdicts *verdict.StartChecker

	Shutdown    *maintenance.Shutdown
	drain       *maintenance.Drain
	HAFiles     configfiles.HA // the haadmin components for rules, fence devices and resources
	haNodes     *haadmin.Nodes
	managerView haadmin.ManagerView
}

// adminLayer administers the node and the cluster.
type adminLayer struct {
	haLayer
	ConfigFiles   *configfiles.Service
	Ceph          *cephadmin.Service
	ReplicaSetup  *replicasetup.Service
	Notifications *notify.Service
	ACME          *acme.Service

	system     *nodesystem.System
	Updates    *update.Service
	Network    *nodenetwork.Service
	Readdress  *readdress.Service
	Removal    *removal.Service
	Generation *recovery.Watcher
}

// NewMember returns a member without any components.
func NewMember(id Identity, log *slog.Logger) *Member {
	m := new(Member)
	m.base = base{Identity: id, Log: log, WorkerWake: make(chan struct{}, 1), ManagerWake: make(chan struct{}, 1)}
	m.Ctx, m.Cancel = context.WithCancel(context.Background())
	m.leaseCtx, m.cancelLease = context.WithCancel(context.Background())
	return m
}

// firstEpoch returns the node's initial epoch, the counter that rises each time it is fenced. This is the revision at
// which the node's record was created, so it exceeds the epochs of every earlier member with this name.
func (l *nodeLayer) firstEpoch() uint64 {
	kv, _ := l.Cache.Snapshot().Get(model.NodePrefix + l.Name)
	return uint64(kv.CreateRevision)
}

// openMember starts this node's store with the certificates on disk, wires the components, and loads the cache.
func (a *Agent) openMember(ctx context.Context, ms *nodeconfig.Membership) (*Member, error) {
	p := a.Opts.Paths
	timings, err := a.leaseParamsOf(ms.Cluster)
	if err != nil {
		return nil, err
	}
	id, err := loadIdentity(p, ms)
	if err != nil {
		return nil, err
	}
	m := NewMember(id, a.Log)
	// Sockets copy their timeouts when they are created, so this must precede the store's listeners.
	if err := network.EnableMultipath(ctx, m.addresses); err != nil {
		a.Log.Warn("connections cannot use both networks yet", "err", err)
	}
	m.Routines.Go(func() {
		const unavailable = "multipath is unavailable, a link failure will interrupt connections"
		unusable := network.CheckMultipath()
		if unusable != nil {
			a.Log.Warn(unavailable, "err", unusable)
		}
		if err := network.KeepMultipath(m.Ctx, m.addresses, a.Log.With("part", "network")); err != nil &&
			unusable == nil {
			a.Log.Warn(unavailable, "err", err)
		}
	})
	if err := m.openStore(ctx, p, ms, timings, a.Cfg.StoreQuotaMiB); err != nil {
		m.Cancel()
		m.Routines.Wait()
		return nil, err
	}
	m.Wire(a, m.Hybrid, timings)
	m.secureConnections()
	m.Routines.Go(func() { m.Cache.Run(m.Ctx) })
	select {
	case <-m.Cache.Loaded():
		m.enableCertChecks()
		return m, nil
	case <-m.Store.Done():
		err = fmt.Errorf("the configuration store stopped: %w", m.Store.Err())
	case <-ctx.Done():
		err = ctx.Err()
	}
	m.Close()
	return nil, err
}

// wakeWorker makes the HA worker run another pass.
func (b *base) wakeWorker() {
	wake(b.WorkerWake)
}

// leaseChanged wakes the HA manager and worker.
func (b *base) leaseChanged() {
	b.wakeWorker()
	wake(b.ManagerWake)
}

func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// QuorumPollInterval is how often the quorum and the lease are polled, since no store event reports their changes.
const QuorumPollInterval = 100 * time.Millisecond

// WatchQuorum wakes the HA manager and worker when the quorum or the lease is gained or lost.
func (m *Member) WatchQuorum(ctx context.Context) {
	var quorate, leased bool
	for ctx.Err() == nil {
		_, valid := m.Liveness.Valid()
		if q := m.Store.Quorate(); q != quorate || valid != leased {
			quorate, leased = q, valid
			m.leaseChanged()
		}
		wait.Sleep(ctx, QuorumPollInterval)
	}
}

// startMember starts a Member from the membership on disk. It wipes the membership of a node that was removed while it
// was off.
func (a *Agent) startMember(ctx context.Context, ms *nodeconfig.Membership) error {
	m, err := a.openStoredMembership(ctx, ms)
	if errors.Is(err, recovery.ErrInterrupted) {
		return nil
	}
	if errors.Is(err, etcd.ErrRemoved) {
		a.membershipMu.Lock() // otherwise the wipe could delete the new files of a concurrent create or join
		defer a.membershipMu.Unlock()
		a.wipeMembership()
		a.recordOutcome(membership.Removed, ms.Cluster.Name)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start as %s of cluster %s: %w", ms.Node.Name, ms.Cluster.Name, err)
	}
	return a.activate(m)
}

// activate adopts the member's guests, serves its API, publishes its record and starts its work.
func (a *Agent) activate(m *Member) error {
	m.Memory.SetupCgroups()
	m.Processes.AdoptAll(m.Ctx)
	a.standalone.Release()
	if err := m.serve(a.httpServer); err != nil {
		m.Close()
		return err
	}
	a.runRecovery(m)
	m.Routines.Go(func() { m.publishSelf(m.Ctx, a.Opts.Version.Build(), a.Cfg.WebURL, a.Host) })
	m.Routines.Go(func() { m.Renewer().Run(m.Ctx) })
	m.Membership.AfterUpgrade(m.Ctx, m.Routines.Go, func() { a.startWork(m) })
	a.Current.Store(m)
	a.wg.Go(func() { a.watchGeneration(m) })
	a.wg.Go(func() { a.watchMembership(m) })
	a.wg.Go(func() { a.watchLeaving(m) })
	return nil
}

// startWork starts the lease, HA and all other background work on guests, storages and networks.
func (a *Agent) startWork(m *Member) {
	m.MigrationTarget.ResolveInterrupted(m.Ctx)
	m.Shutdown.Resume() // before the worker, so that no guest starts during a resumed shutdown
	m.StartLease()
	m.runVoting()
	m.GuestNetworks.Apply(m.Ctx) // before anything starts a guest
	m.Routines.Go(func() { m.GuestNetworks.Run(m.Ctx) })
	m.Routines.Go(func() { m.Disks.RecoverInterrupted(m.Ctx) })
	m.Routines.Go(func() { m.Provisioner.RecoverInterrupted(m.Ctx) })
	m.Routines.Go(func() { m.Restores.Run(m.Ctx) })
	m.Routines.Go(func() { m.Snippets.Run(m.Ctx) })
	m.Routines.Go(func() { m.Quotas.Run(m.Ctx) })
	m.Routines.Go(func() { m.Leftovers.Run(m.Ctx) })
	m.Routines.Go(func() { m.MigrationSource.ResumeRestarts(m.Ctx, m.Log) })
	m.Routines.Go(func() { m.Manager.Run(m.Ctx) })
	m.Routines.Go(func() { m.Manager.KeepLastValid(m.Ctx) })
	m.Routines.Go(func() { m.Worker.Run(m.Ctx) })
	m.Routines.Go(func() { m.WatchQuorum(m.Ctx) })
	m.Routines.Go(func() { m.Fencing.Run(m.Ctx) })
	m.Routines.Go(func() { m.Fencing.Readmit(m.Ctx) })
	m.Routines.Go(func() { m.Power.RestartBlocklisted(m.Ctx) })
	m.Routines.Go(func() { m.Health.Run(m.Ctx) })
	m.Routines.Go(func() { m.DiskFaults.Report(m.Ctx) })
	m.Routines.Go(func() { m.Load.Run(m.Ctx) })
	m.Routines.Go(func() { m.Metrics.Run(m.Ctx) })
	m.Routines.Go(func() { m.ConfigFiles.Run(m.Ctx) })
	m.Routines.Go(func() { m.Addresses.Run(m.Ctx) })
	m.Routines.Go(func() { m.Thaws.Run(m.Ctx) })
	m.Routines.Go(func() { m.Balloons.Run(m.Ctx) })
	m.Routines.Go(func() { m.Filter.Run(m.Ctx) })
	m.Routines.Go(func() { m.NodeFilter.Run(m.Ctx) })
	m.Routines.Go(func() { m.FirewallLog.Run(m.Ctx) })
	m.Routines.Go(func() { m.Replication.Run(m.Ctx) })
	m.Routines.Go(func() { m.Synchronous.Run(m.Ctx) })
	m.Routines.Go(func() { m.Backups.Run(m.Ctx) })
	m.Routines.Go(func() { m.Inventory.Run(m.Ctx) })
	m.Routines.Go(func() { m.BackupFiles.Run(m.Ctx) })
	m.Routines.Go(func() { m.BackupRuns.ResumeRestarts(m.Ctx) })
	m.Routines.Go(func() { m.Ceph.Run(m.Ctx) })
	m.Routines.Go(func() { m.Ceph.MaintainKeys(m.Ctx) })
	m.Routines.Go(func() { m.Ceph.ReportFailures(m.Ctx) })
	m.Routines.Go(func() { m.Storages.MaintainMounts(m.Ctx, m.Log, storages.MountInterval) })
	m.Routines.Go(func() { zfs.ResolveStalls(m.Ctx) })
	m.Routines.Go(func() { m.Failovers.Run(m.Ctx) })
	m.Routines.Go(func() { m.Idle.Run(m.Ctx) })
	m.Routines.Go(func() { m.Bridges.Run(m.Ctx) })
	m.Routines.Go(func() { m.Verdicts.Run(m.Ctx) })
	m.Routines.Go(func() { m.Readdress.Run(m.Ctx) })
	m.StartRecording()
	m.MountConfig(a)
	m.Heartbeats.Start(m.Ctx, a.BootID, a.Opts.Paths.State, m.addresses)
	m.Routines.Go(func() { m.Notifications.Run(m.Ctx) }) // after the heartbeat service, which loads the stored alarms
	m.Routines.Go(func() { m.BackupJobs.Run(m.Ctx) })
	m.Routines.Go(func() { m.RealmSync.Run(m.Ctx) })
	m.Routines.Go(func() { m.Sessions.Run(m.Ctx, m.Accounts.AccessDB) })
	m.Routines.Go(func() { m.ClusterAddress.Run(m.Ctx) })
	m.Routines.Go(func() { m.ACME.Run(m.Ctx) })
	m.Routines.Go(func() { m.Updates.Run(m.Ctx) })
	m.Routines.Go(func() {
		// the locks of interrupted mounts would prevent those containers from starting
		m.ContainerVolumes.RecoverMounts(m.Ctx, m.Log)
		m.Power.StartOnBoot(m.Ctx)
	})
}

// StartRecording starts to write this node's requests, task events and task logs to the store.
func (m *Member) StartRecording() {
	events := tasklog.New(m.TaskCopies.Deps)
	events.Changed = m.TaskCopies.Wake
	m.Routines.Go(events.Runner(m.Ctx))
	m.Routines.Go(m.TaskCopies.Runner(m.Ctx))
	m.Routines.Go(func() { m.Audit.Run(m.Ctx) })
}

// MountConfig mounts the configuration on the directories that agent.json selects.
func (m *Member) MountConfig(a *Agent) {
	cfg := configfs.Config{
		Node: m.Name, Cluster: m.Cluster.Name, Local: a.Opts.Paths.LocalFiles(), Snapshot: func() configfs.Snapshot {
			return m.Cache.Snapshot()
		},
		Changer: m.ConfigFiles, Quorate: m.Store.Quorate, Online: m.Liveness.Online, Journal: m.Journal,
		Log: m.Log.With("part", "files"),
	}
	for _, dir := range a.mounts() {
		m.Routines.Go(func() { configfs.Serve(m.Ctx, dir, a.Opts.Unmount, cfg) })
	}
}

// stopMember closes the member when the agent stops. Guests keep running.
func (a *Agent) stopMember() {
	if m := a.Current.Swap(nil); m != nil {
		m.Close()
	}
}

// StartLease renews the lease until stopLease.
func (m *Member) StartLease() {
	m.renewals.Go(func() { m.Liveness.Run(m.leaseCtx) })
}

// stopLease stops the renewals and waits for the last one.
func (m *Member) stopLease() {
	m.cancelLease()
	m.renewals.Wait()
}

// Close stops all components and leaves the guests running. It renews the lease until everything else has stopped,
// because a hung storage can delay that for longer than the lease lasts.
func (m *Member) Close() {
	m.Cancel()
	for _, s := range m.servers {
		m.stopServer(s)
	}
	m.MigrationTarget.Wait()
	m.Membership.Wait()
	m.Routines.Wait()
	m.Shutdown.Wait()
	m.Fencing.Wait()
	m.Heartbeats.Wait()
	m.Protector.Wait()
	m.Processes.Release()
	m.stopLease()
	if err := m.Store.Close(); err != nil {
		m.Log.Warn("configuration store did not close cleanly", "err", err)
	}
	if m.Directory != nil {
		m.Directory.Close()
	}
}
