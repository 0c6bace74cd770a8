package agent

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/admin/cephadmin"
	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/agent/cluster/nicfilter"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/sdnadmin"
	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/cluster/trust"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/events"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/node/liveness"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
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
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
)

// Wire creates all components on an open store, each from those before it. Nothing runs yet.
//
// Some dependencies point the other way: the storages check new Ceph storages and new backup repositories, the process
// table starts the watchers of a guest, a rollback starts its guest, a start adopts replicas, a lock suspends
// synchronous replication, which asks the scheduler for its volumes, the health checks wait
// for a network change, and metrics and purges use the backup jobs. They are closures over m, which are not called
// before Wire has returned.
func (m *Member) Wire(a *Agent, st membership.Store, timings lease.Params) {
	m.Store, m.CustomCert = st, m.loadCustomCertificate(a.Opts.Paths)
	m.wireState(a, timings)
	m.wireImages(a)
	m.Readdress = m.newReaddress(a)
	m.wireStartPath(a, timings)
	m.wireGuests(a)
	m.wireMigration(a)
	m.wireFencing(a, timings)
	m.Network = m.nodeNetwork(a, timings)
	m.wireHA(a, timings)
	m.wireSDN(a)
	m.wireConfiguration(a, timings)
	m.wireNotifications()
	m.wireAccess(a)
	m.wireClusterAddress(a, timings)
	m.wireDiskFaults()
	m.wireBackups(a)
	m.Removal = m.newRemoval(a, timings)
	m.registerPeers()
	m.Backend = m.backend(a, timings)
	m.Handler = server.New(m.Backend, server.Options{Logger: m.Log})
}

// wireState creates the lease, the cache of the store and the components that only read and write the store.
func (m *Member) wireState(a *Agent, timings lease.Params) {
	m.Journal, m.Events = configfs.NewJournal(time.Now()), events.New(m.Ctx.Done())
	m.Cache = storecache.New(m.Store, m.Log, func(batch []store.Event) {
		m.Liveness.Observe(batch)
		m.Journal.Observe(time.Now(), batch)
		m.Events.Observe(time.Now(), batch)
	})
	m.Liveness = liveness.New(liveness.Config{
		Node: m.Name, BootID: a.BootID, Params: timings, Store: m.leaseStore(), Guard: guard.New(a.Opts.Paths.GuardSocket()).ForProfile(m.Cluster.HAProfile),
		Clock: sys.BootTime, FirstEpoch: m.firstEpoch, Changed: m.leaseChanged, Log: m.Log,
	})
	m.Roster, m.Guests = state.Roster{Cache: m.Cache}, state.Guests{Node: m.Name, Cache: m.Cache}
	m.Peers = peer.New(peer.Deps{Node: m.Name, Log: m.Log, Cache: m.Cache, Roster: m.Roster, TLS: m.client})
	m.Recoverable = &recoverable.Checker{
		Store: m.Store, Cache: m.Cache,
		Replicable: func(job pveconf.Replication, conf *pveconf.Guest) error {
			return m.Replication.Replicable(job, conf)
		},
	}
	m.Storages = storages.New(storages.Deps{
		Node: m.Name, Store: m.Store, Cache: m.Cache, Files: m.Guests, Quorate: m.Store.Quorate, Tasks: a.Tasks,
		Profile: timings, Mounts: a.Opts.Paths.Mounts(), Seen: filepath.Join(a.Opts.Paths.State, "directories"),
		Caches: filepath.Join(a.Opts.Paths.State, "backup-cache"), Engine: m.backupEngine, Recoverable: m.Recoverable,
		Admit:      func(ctx context.Context, s pveconf.Storage) error { return m.Ceph.AdmitStorage(ctx, s) },
		CopiedFrom: func(id model.VMID, volid string) string { return m.Snippets.Source(id, volid) },
		Deleted:    func(ctx context.Context, volid string) error { return m.Synchronous.Forget(ctx, volid) },
	})
	m.Snippets = snippets.New(snippets.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Storages: m.Storages, Quorate: m.Store.Quorate,
	})
	m.Quotas = quotas.New(quotas.Deps{Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Storages: m.Storages})
	m.Sessions = accounts.NewSessions(accounts.SessionsDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Shadow: &accounts.Shadow{Path: accounts.ShadowFile},
		File: a.Opts.Paths.Logouts(),
	})
	m.Arbiters = new(arbiter.Guests)
	locks := guest.NewLocks(guest.LocksDeps{
		Released: m.wakeWorker, Before: m.Arbiters.EndView,
		Prepare: func(id model.VMID, what string) error {
			if strings.HasPrefix(what, guest.LockMigration) {
				m.Snippets.Save(m.Ctx, id)
			}
			return m.Synchronous.BeforeOperation(id, what)
		},
	})
	m.Tasks = guest.Tasks{Locks: locks, List: a.Tasks, Store: m.Store, Cache: m.Cache}
	m.Resources = guest.NewResources(guest.ResourcesDeps{
		Store: m.Store, Cache: m.Cache, Liveness: m.Liveness, Quorate: m.Store.Quorate,
	})
	m.Membership = membership.New(membership.Deps{
		Node: m.Name, Cluster: m.Cluster, CAFingerprint: m.CAFingerprint, Certs: m.Certs, Log: m.Log, Store: m.Store, Cache: m.Cache,
		Roster: m.Roster, Files: m.Guests, Locks: locks, Liveness: m.Liveness, Quorate: m.Store.Quorate,
		Leaving: &m.leaving, Ctx: m.Ctx, Responds: m.responds,
	})
	if m.Hybrid != nil {
		m.Voting = voting.New(voting.Deps{
			Node: m.Name, Log: m.Log, Store: m.Hybrid, Cache: m.Cache, Online: m.Liveness.Online,
			Every: 2 * timings.Renew, ReplaceAfter: voting.ReplaceLeases * timings.Lease,
		})
	}
}

// wireStartPath creates the runtimes, the process table and the starter above them.
func (m *Member) wireStartPath(a *Agent, timings lease.Params) {
	paths := a.Opts.Paths
	m.Hooks = guest.NewHooks(guest.HooksDeps{
		Log: m.Log, Store: m.Store, Files: m.Guests, Storages: m.Storages, Usable: guest.Executable,
		Snippets: m.Snippets, Dir: filepath.Join(paths.State, "hookscripts"),
	})
	m.Filter = nicfilter.New(nicfilter.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Set: new(network.Filter).Set,
	})
	m.NodeFilter = nicfilter.NewNodeFilter(nicfilter.NodeDeps{
		Node: m.Name, Log: m.Log, Cache: m.Cache, Networks: network.LocalNetworks, Set: new(network.NodeFilter).Set,
		Moved: m.Readdress.Moved,
	})
	m.GuestNetworks = m.newGuestNetworks(a)
	m.FirewallLog = nicfilter.NewPacketLog(nicfilter.LogDeps{Log: m.Log, Cache: m.Cache, Read: network.ReadPacketLog})
	m.Runtime = qemuvm.NewRuntime(qemuvm.RuntimeDeps{
		Node: m.Name, Paths: paths, Log: m.Log, Host: a.Host, Roster: m.Roster, PrepareNICs: m.prepareNICs,
		Snippets: m.Snippets, Networks: m.GuestNetworks, Delegated: m.isDelegated,
		ReplicatesDisk: func(id model.VMID, key string) bool { return m.Synchronous.ReplicatesDisk(id, key) },
	})
	containers := lxcct.NewRuntime(lxcct.RuntimeDeps{
		Node: m.Name, Paths: paths, Log: m.Log, PrepareNICs: m.prepareNICs, Networks: m.GuestNetworks,
	})
	// The starter uses the first runtime of each kind. The others are those that a test may replace.
	var starting []guest.Runtime
	starting = []guest.Runtime{syncrep.Containers{
		Runtime: containers, Planner: func() guest.Runtime { return starting[2] },
		BeforeMount: func(ctx context.Context, d lxc.Daemon) error { return m.Synchronous.BeforeMount(ctx, d) },
	}, m.Runtime, containers}
	runtimes := starting[1:]
	m.Processes = guest.NewTable(guest.TableDeps{
		Paths: paths, Log: m.Log, Guard: m.Liveness, Runtimes: runtimes, Changed: m.wakeWorker, Busy: m.Tasks.Locks.Blocks,
		After: m.Hooks.PostStop, Watch: m.watchGuest,
	})
	m.Memory = guest.NewMemory(guest.MemoryDeps{
		Node: m.Name, Paths: paths, Log: m.Log, Cache: m.Cache, Processes: m.Processes, Total: hostinfo.Memory,
		FreePages: sys.FreeHugePages, KSM: sys.DefaultKSM,
	})
	m.Protector = guest.NewProtector(guest.ProtectorDeps{
		Node: m.Name, Cluster: m.Cluster.UUID, Paths: paths, Log: m.Log, Store: m.Store, Lease: m.Liveness,
		Guard: m.Liveness, Processes: m.Processes,
	})
	m.Volumes = guest.NewVolumes(guest.VolumesDeps{
		Node: m.Name, Store: m.Store, Storages: m.Storages, Processes: m.Processes,
	})
	m.Synchronous = syncrep.New(syncrep.Deps{
		Node: m.Name, Paths: paths, Log: m.Log, Store: m.Store, Mirror: m.Cache, Files: m.Guests, Storages: m.Storages,
		Processes: m.Processes, Locks: m.Tasks.Locks, Arbiters: m.Arbiters, Peers: m.Peers, Quorate: m.Store.Quorate,
		Online: m.Liveness.Online, Guards: m.Protector.Guards, Timeout: timings.Lease, RestTime: syncrep.RestTime,
		Volumes:  func(job pveconf.Replication) ([]string, []string, error) { return m.Replication.Volumes(job) },
		Needless: func(job pveconf.Replication) bool { return m.Replication.Needless(job) },
	})
	m.Containers = lxcct.NewService(lxcct.ServiceDeps{
		Runtime: containers, Files: m.Guests, Processes: m.Processes, Memory: m.Memory, Storages: m.Storages,
		Protector: m.Protector, Replicates: m.Synchronous.Replicates, Admit: m.admitDisk,
	})
	files := state.GuestEditor{Node: m.Name, Store: m.Store}
	m.Thaws = qemuvm.NewThaws(qemuvm.ThawsDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Mirror: m.Cache, Processes: m.Processes,
	})
	m.DiskOps = &disks.Service{
		Files: files, Storage: m.Storages.Driver, UserOf: m.Storages.UserOf, Shared: m.Storages.Shared,
		ScratchDir: paths.Scratch(), Hold: m.Storages.Hold, Containers: m.containerDisks(),
		Now: time.Now, NewUUID: state.NewUUID, NewMAC: func() string { return state.RandomMAC(m.datacenter()) },
		Arbiters: m.Arbiters, Synchronous: m.Synchronous, Quotas: m.Quotas,
		Unresponsive: func(ctx context.Context, names []string) []string { return m.Health.Unresponsive(ctx, names) },
		Guests: qemuvm.NewDiskGuests(qemuvm.DiskGuestsDeps{
			Files: files, Storages: m.Storages, Processes: m.Processes, Protector: m.Protector, Thaws: m.Thaws,
			StartGuest: func(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf disks.Logf) error {
				return m.Starter.Start(ctx, lifecycle.Request{ID: id, From: from, Log: logf})
			},
		}),
	}
	m.Generation = recovery.NewWatcher(recovery.WatcherDeps{
		Node: m.Name, Cluster: m.Cluster, Paths: paths, Log: m.Log, Store: m.Store, Cache: m.Cache, Storages: m.Storages,
		Processes: m.Processes, Lease: m.Liveness, Profile: timings, Quorate: m.Store.Quorate, Online: m.Liveness.Online,
		IsMember: trust.Verifier{Cache: m.Cache}.Member,
	})
	m.Starter = lifecycle.NewStarter(lifecycle.StarterDeps{
		Profile: timings, Admit: m.Generation.Admit, Synchronous: m.Synchronous,
		Node: m.Name, Paths: paths, Store: m.Store, Storages: m.Storages, Runtimes: starting, Protector: m.Protector,
		Processes: m.Processes, Memory: m.Memory, Volumes: m.Volumes,
		Disks: qemuvm.Disks{Service: m.DiskOps, Processes: m.Processes}, Hooks: m.Hooks,
		Adopt: func(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
			return m.Failovers.Adopt(ctx, id, logf)
		},
	})
}

// admitDisk is the start path's check for another generation of the cluster, for a disk that is added to a running
// guest. It waits only briefly, because the guest is locked meanwhile.
func (m *Member) admitDisk(ctx context.Context, conf *pveconf.Guest, set storages.Set) error {
	ctx, cancel := context.WithTimeout(ctx, m.Storages.Timeout())
	defer cancel()
	return m.Generation.Admit(ctx, conf, set, nil, func(string, ...any) {})
}

// watchGuest follows a guest's health and devices until it exits or ctx is done.
func (m *Member) watchGuest(ctx context.Context, id model.VMID, p *guest.Process) {
	if ct := lxcct.Of(p); ct != nil {
		m.DiskFaults.WatchContainer(ctx, id, p, ct)
	}
	vm := qemuvm.Of(p)
	if vm == nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		m.Runtime.LeaveKSM(ctx, id, vm, func(id model.VMID) bool {
			book, err := m.Accounts.AccessDB()
			return err == nil && book.Delegated(id)
		})
	})
	wg.Go(func() { m.Health.WatchGuest(ctx, id, vm) })
	wg.Go(func() { m.Hotplug.Follow(ctx, id, vm) })
	wg.Wait()
}

// wireGuests creates the components that list, measure, create and edit guests.
func (m *Member) wireGuests(a *Agent) {
	paths := a.Opts.Paths
	m.Inventory = inventory.New(inventory.Deps{
		Node: m.Name, Paths: paths, Log: m.Log, Mirror: m.Cache, Files: m.Guests, Resources: m.Resources,
		Roster: m.Roster, Liveness: m.Liveness, Processes: m.Processes, Peers: m.Peers,
		ContainerPending: m.Containers.PendingReason, Store: m.Store, Storages: m.Storages,
		BackupIDs: func(ctx context.Context, name string) ([]model.VMID, error) { return m.Backups.GuestIDs(ctx, name) },
	})
	m.Addresses = addresses.NewObserver(addresses.ObserverDeps{
		Running: addresses.RunningGuests(m.Guests, m.Processes, m.Tasks.Locks.IsHeld), Neighbors: network.Neighbors,
	})
	m.History = history.Open(paths.Histories(), m.Log)
	m.Metrics = metrics.New(metrics.Deps{
		Log: m.Log, Version: a.Opts.Version.Version, Paths: paths, Files: m.Guests, Processes: m.Processes,
		Storages: m.Storages, Quorate: m.Store.Quorate, History: m.History,
		BackupJobs: func() ([]api.BackupJob, error) { return m.BackupJobs.BackupJobs() },
		Heartbeats: func() *heartbeat.Service { return m.Heartbeats.Sender() },
		HAStatus:   func(ctx context.Context) (api.HAStatus, error) { return m.Backend.HA.HAStatus(ctx) },
	})
	m.Balloons = qemuvm.NewBalloons(qemuvm.BalloonsDeps{
		Log: m.Log, Files: m.Guests, Processes: m.Processes, Memory: hostinfo.Memory,
	})
	m.Hotplug = qemuvm.NewHotplug(qemuvm.HotplugDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Files: m.Guests, Locks: m.Tasks.Locks, Storages: m.Storages,
		Runtime: m.Runtime, Protector: m.Protector, Memory: m.Memory, Volumes: m.Volumes,
		BeforeDiskChange: m.Synchronous.BeforeDiskChange, Admit: m.admitDisk,
	})
	m.Creator = provision.NewCreator(provision.CreatorDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Host: a.Host, Storages: m.Storages, Volumes: m.Volumes,
		Processes: m.Processes, RunDir: paths.LXCRun(), Datacenter: m.datacenter, Quotas: m.Quotas,
		DestroyDir: paths.Destroys(), NewVolumesDir: paths.NewVolumes(), Snippets: m.Snippets,
		CheckAddresses: m.GuestNetworks.CheckEdit,
	})
	m.Editor = provision.NewEditor(provision.EditorDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Files: m.Guests, Processes: m.Processes, Tasks: m.Tasks,
		Creator: m.Creator, Storages: m.Storages, Volumes: m.Volumes, Hotplug: m.Hotplug, Resources: m.Resources,
		ApplyToContainer: m.Containers.Apply, CheckAddresses: m.GuestNetworks.CheckEdit, Recoverable: m.Recoverable,
	})
	m.Importer = provision.NewImporter(provision.ImporterDeps{
		Node: m.Name, Store: m.Store, Files: m.Guests, Locks: m.Tasks.Locks, Storages: m.Storages, Volumes: m.Volumes,
		Runtime: m.Runtime, Starter: m.Starter, Quotas: m.Quotas,
	})
}

// wireMigration creates both sides of replication and of migration.
func (m *Member) wireMigration(a *Agent) {
	paths := a.Opts.Paths
	m.Replicas = replication.NewReplicas(replication.ReplicasDeps{
		Ctx: m.Ctx, Node: m.Name, Mirror: m.Cache, Files: m.Guests, Keeper: m.replicaKeeper(), Synchronous: m.Synchronous,
	})
	m.Replication = replication.NewScheduler(replication.SchedulerDeps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Mirror: m.Cache, Roster: m.Roster, Files: m.Guests,
		Storages: m.Storages, Quorate: m.Store.Quorate, Tasks: m.Tasks, Disks: m.DiskOps, Processes: m.Processes,
		Peers: m.Peers, Replicas: m.Replicas, Arbiters: m.Arbiters, Synchronous: m.Synchronous,
		Recoverable: m.Recoverable,
	})
	m.Leftovers = migration.NewLeftovers(migration.LeftoversDeps{
		Dir: paths.Leftovers(), Node: m.Name, Log: m.Log, Store: m.Store, Storages: m.Storages, Locks: m.Tasks.Locks,
	})
	m.Queue = migration.NewQueue(migration.QueueDeps{Processes: m.Processes})
	both := &migration.Shared{
		Node: m.Name, Dir: paths.QEMURun(), Store: m.Store, Processes: m.Processes, Storages: m.Storages, Host: a.Host,
		Runtime: m.Runtime, Claims: &qemumigrate.Claims{}, Leftovers: m.Leftovers,
		Containers: m.containerDisks(), Start: m.startMigrated, DryRunStart: m.checkArrival, Synchronous: m.Synchronous,
	}
	m.MigrationTarget = migration.NewTarget(migration.TargetDeps{
		Shared: both, Log: m.Log, Addresses: m.addresses, Peers: m.Peers, Files: m.Guests, Mirror: m.Cache,
		Quorate: m.Store.Quorate, Locks: m.Tasks.Locks, Paths: paths, Lease: m.Liveness, Protector: m.Protector,
		Memory: m.Memory, Replicas: m.Replicas, Keeper: m.replicaKeeper(), Leaving: &m.leaving, Ctx: m.Ctx,
	})
	m.MigrationSource = migration.NewSource(migration.SourceDeps{
		Shared: both, Files: m.Guests, Roster: m.Roster, Quorate: m.Store.Quorate, Mirror: m.Cache,
		Liveness: m.Liveness, Tasks: m.Tasks, Peers: m.Peers, Allowed: m.Resources.CheckNotFrozen, Queue: m.Queue,
		Replication: m.Replication, History: m.History, Hooks: m.Hooks, SaveSnippets: m.Snippets.Save,
		Undone: func(id model.VMID, target string) string {
			return ha.Assess(m.Name, m.Manager.Params, m.Manager.View()).Undone(id, target)
		},
	})
}

func (m *Member) migrationNetwork() migration.Network {
	return migration.Network{Node: m.Name, Roster: m.Roster, Peers: m.Peers, Online: m.Liveness.Online}
}

// wireConfiguration creates the components that change guests and the cluster's configuration on request.
func (m *Member) wireConfiguration(a *Agent, timings lease.Params) {
	m.Provisioner = provision.NewProvisioner(provision.ProvisionerDeps{
		Quorate: m.Store.Quorate, Files: m.Guests, Tasks: m.Tasks, Creator: m.Creator, Starter: m.Starter,
		Unprotect: m.HAFiles.Resources.HARemove, RemoveReplication: m.Replication.BeforeDestroy,
		Arbiters:             m.Arbiters,
		References:           func(id model.VMID) ([]api.GuestReference, error) { return m.References.References(id) },
		RemoveFromBackupJobs: func(ctx context.Context, id model.VMID) error { return m.BackupJobs.RemoveGuest(ctx, id) },
		Forget:               m.Metrics.Forget, Protect: m.HAFiles.Resources.HAAdd,
	})
	m.Disks = diskadmin.New(diskadmin.Deps{
		Node: m.Name, Log: m.Log, Files: m.Guests, Roster: m.Roster, Store: m.Store, Quorate: m.Store.Quorate,
		Processes: m.Processes, Tasks: m.Tasks, Resources: m.Resources, Storages: m.Storages, Disks: m.DiskOps,
		Migrations: m.MigrationSource, Editor: m.Editor, LeaveStopped: m.Power.LeaveStopped, Quotas: m.Quotas,
		Online: m.Liveness.Online, Recoverable: m.Recoverable,
	})
	cephLog := m.Log.With("part", "ceph")
	m.Ceph = cephadmin.New(cephadmin.Deps{
		Node: m.Name, Roster: m.Roster, Log: cephLog, Store: m.Store, Cache: m.Cache, Tasks: a.Tasks,
		Storages: m.Storages, Profile: timings, Silence: m.Fencing.SinceContact,
		Supervisor: daemons.New(m.Name, filepath.Join(a.Opts.Paths.CgroupRoot, "sauh", "ceph"), cephLog),
		Fencing:    m.HAFiles.Fencing,
	})
	m.ConfigFiles = configfiles.New(configfiles.Deps{
		HA: m.HAFiles, Node: m.Name, Log: m.Log, Cache: m.Cache, Roster: m.Roster, Peers: m.Peers,
		Store:    m.usersStore(),
		Writable: m.Membership.Writable, Online: m.Liveness.Online, Storages: m.Storages, Replication: m.Replication,
		SDNWarnings: m.SDN.Warnings, CheckMigrationNetwork: m.migrationNetwork().Check, Recoverable: m.Recoverable,
		Guests: provision.NewFileWriter(provision.FileWriterDeps{
			Editor: m.Editor, Importer: m.Importer, Migrate: m.MigrationSource.Migrate, Tasks: a.Tasks,
			MayDelete: m.Replication.BeforeDestroy, Storages: m.Storages,
		}),
	})
}

func (m *Member) replicaKeeper() snapsync.Receiver {
	return snapsync.Receiver{Storages: m.Storages.ReplicaStorages}
}

// wireNotifications creates the notification service. It runs doctor through m.Backend, which is set afterwards.
func (m *Member) wireNotifications() {
	m.Notifications = notify.New(notify.Deps{
		Node: m.Name, Cluster: m.Cluster.Name, Log: m.Log.With("part", "notify"), Store: m.Store, Cache: m.Cache,
		Peers: notify.Agents{Client: m.Peers}, Quorate: m.Store.Quorate, Online: m.Liveness.Online,
		Alarms: m.Heartbeats.Alarms, Timing: notify.DefaultTiming(),
		Users:   func() (*access.Database, error) { return m.Accounts.AccessDB() },
		Check:   func(ctx context.Context) (api.HACheck, error) { return m.Backend.HA.HACheck(ctx, false) },
		Examine: func(ctx context.Context) (api.Examination, error) { return server.Examine(ctx, m.Backend) },
	})
	m.Notifications.Register(m.Peers)
}

func (m *Member) datacenter() pveconf.Datacenter { return state.DatacenterIn(m.Cache.Snapshot()) }

func (m *Member) containerDisks() lxcct.Disks {
	return lxcct.Disks{Runtime: m.Containers.Runtime, Storages: m.Storages, Processes: m.Processes}
}

// startMigrated starts a container after a restart migration, unless HA was told to stop it meanwhile.
func (m *Member) startMigrated(ctx context.Context, id model.VMID, logf guest.Logf) error {
	requested, managed := m.Resources.States()[id]
	err := m.Starter.Start(ctx, lifecycle.Request{ID: id, HAOnly: managed && requested != pveconf.HAIgnored, Log: logf})
	if errors.Is(err, lifecycle.ErrNotWanted) {
		logf("CT %s stays stopped because its requested HA state is no longer started", id)
		return nil
	}
	return err
}

// checkArrival returns an error if a guest that is stopped on another node for a relocation could not start here.
func (m *Member) checkArrival(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	set, err := m.Storages.Read(ctx)
	if err != nil {
		return err
	}
	m.Snippets.CatchUp(ctx, conf, set)
	if requested, managed := m.Resources.States()[id]; managed && requested != pveconf.HAIgnored {
		_, err = m.Starter.DryRunRecovery(ctx, id, conf)
	} else {
		err = m.Starter.DryRun(ctx, id, conf)
	}
	if err != nil {
		return err
	}
	admitted, err := m.Memory.Admit(id, conf.MemoryMiB())
	if err == nil {
		admitted() // the start reserves it again
	}
	return err
}

func networkHost(p nodeconfig.Paths) *vnet.Host {
	return &vnet.Host{Dir: p.NetworkRun(), Cgroup: sys.Cgroup(filepath.Join(p.CgroupRoot, "sauh", "dnsmasq"))}
}

func (m *Member) newGuestNetworks(a *Agent) *guestnet.Service {
	return guestnet.New(guestnet.Deps{
		Node: m.Name, Log: m.Log.With("part", "guest networks"), Store: m.Store, Cache: m.Cache,
		Set:            networkHost(a.Opts.Paths).Set,
		BridgeOf:       network.BridgeOf,
		BoundDir:       filepath.Join(a.Opts.Paths.Run, "bound-guests"),
		PublishBridges: func(ctx context.Context) error { return m.Bridges.Flush(ctx) },
		Running:        func(id model.VMID) bool { return m.Processes.Get(id) != nil },
		Resolve: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip4", host)
		},
	})
}

// prepareNICs installs a guest's firewall rules and addresses. The filter first brings the store cache up to date.
func (m *Member) prepareNICs(ctx context.Context, id model.VMID) error {
	if err := m.Filter.Ready(ctx, id); err != nil {
		return err
	}
	return m.GuestNetworks.Ready(ctx, id)
}

// isDelegated evaluates [access.Config.Delegated] on the current state of the store. After an error, it returns true.
func (m *Member) isDelegated(ctx context.Context, id model.VMID) bool {
	if state.AwaitCached(ctx, m.Store, m.Cache, state.UserCfgKey) != nil {
		return true
	}
	book, err := m.Accounts.AccessDB()
	return err != nil || book.Delegated(id)
}

// wireSDN creates the component that changes the configuration of guest networks.
func (m *Member) wireSDN(a *Agent) {
	const path = "interfaces"
	local := hostinfo.Settings{}.Interfaces
	peer.Handle(m.Peers, "peer/"+path, func(ctx context.Context, _ string, _ struct{}) ([]api.Interface, error) {
		return local(ctx)
	})
	m.SDN = sdnadmin.New(sdnadmin.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Tasks: a.Tasks, Online: m.Liveness.Online,
		Servers: m.GuestNetworks.Servers, Recoverable: m.Recoverable,
		Interfaces: func(ctx context.Context, node string) ([]api.Interface, error) {
			if node == m.Name {
				return local(ctx)
			}
			return peer.Call[[]api.Interface](ctx, m.Peers, node, path, struct{}{})
		},
	})
}

// wireImages creates the image catalog.
func (m *Member) wireImages(a *Agent) {
	m.Images = images.New(images.Deps{
		Node: m.Name, Dir: filepath.Join(a.Opts.Paths.State, "catalog"), Builtin: a.Opts.ImageSources,
		Store: m.Store, Cache: m.Cache, Tasks: a.Tasks, Storages: m.Storages, Build: images.BuildDebian,
		Files: storages.NewFiles(storages.FilesDeps{Storages: m.Storages, Tasks: a.Tasks}),
	})
}
