package agent

import (
	"context"
	"errors"
	"path/filepath"
	"strings"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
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
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// wireLocks creates the locks and tasks of guests, and the HA resource list.
func (l *guestLayer) wireLocks(up *Member, a *Agent) {
	locks := guest.NewLocks(guest.LocksDeps{
		Released: l.wakeWorker, Before: l.Arbiters.EndView,
		Prepare: func(id model.VMID, what string) error {
			if strings.HasPrefix(what, guest.LockMigration) {
				l.Snippets.Save(l.Ctx, id)
			}
			return up.Synchronous.BeforeOperation(id, what)
		},
	})
	l.Tasks = guest.Tasks{Locks: locks, List: a.Tasks, Store: l.Store, Cache: l.Cache}
	l.Resources = guest.NewResources(guest.ResourcesDeps{
		Store: l.Store, Cache: l.Cache, Liveness: l.Liveness, Quorate: l.Store.Quorate,
	})
}

func (l *guestLayer) wireMembership() {
	l.Membership = membership.New(membership.Deps{
		Node: l.Name, Cluster: l.Cluster, CAFingerprint: l.CAFingerprint, Certs: l.Certs, Log: l.Log, Store: l.Store,
		Cache:  l.Cache,
		Roster: l.Roster, Files: l.Guests, Locks: l.Tasks.Locks, Liveness: l.Liveness, Quorate: l.Store.Quorate,
		Leaving: &l.leaving, Ctx: l.Ctx, Responds: l.responds,
	})
}

func (l *guestLayer) wireHooks(a *Agent) {
	l.Hooks = guest.NewHooks(guest.HooksDeps{
		Log: l.Log, Store: l.Store, Files: l.Guests, Storages: l.Storages, CheckFile: guest.Executable,
		Snippets: l.Snippets, Dir: filepath.Join(a.Opts.Paths.State, "hookscripts"), Locks: l.Tasks.Locks,
	})
}

// wireProcesses creates the process table, and the components that manage guests' memory, volumes and registration with
// the guard (the node's self-fencing daemon).
func (l *guestLayer) wireProcesses(up *Member, a *Agent, runtimes []guest.Runtime) {
	paths := a.Opts.Paths
	l.Processes = guest.NewTable(guest.TableDeps{
		Paths: paths, Log: l.Log, Guard: l.Liveness, Runtimes: runtimes, Changed: l.wakeWorker,
		Busy:  l.Tasks.Locks.Blocks,
		After: l.Hooks.PostStop, Watch: up.watchGuest,
		Detach: func(ctx context.Context, id model.VMID, disks []guest.Disk) {
			l.Volumes.DetachWhenIdle(ctx, id, disks)
		},
	})
	l.Memory = guest.NewMemory(guest.MemoryDeps{
		Node: l.Name, Paths: paths, Log: l.Log, Cache: l.Cache, Processes: l.Processes, Total: hostinfo.Memory,
		FreePages: sys.FreeHugePages, KSM: sys.DefaultKSM,
	})
	l.Protector = guest.NewProtector(guest.ProtectorDeps{
		Node: l.Name, Cluster: l.Cluster.UUID, Paths: paths, Log: l.Log, Store: l.Store, Lease: l.Liveness,
		Guard: l.Liveness, Processes: l.Processes,
	})
	l.Volumes = guest.NewVolumes(guest.VolumesDeps{
		Node: l.Name, Store: l.Store, Storages: l.Storages, Processes: l.Processes, Locks: l.Tasks.Locks, Log: l.Log,
		DetachDelay: guest.DetachDelay,
	})
}

func (l *guestLayer) wireStarter(up *Member, a *Agent, timings lease.Params, runtimes []guest.Runtime) {
	l.Starter = lifecycle.NewStarter(lifecycle.StarterDeps{
		Profile: timings, Admit: up.Generation.Admit, Synchronous: up.Synchronous,
		Node: l.Name, Paths: a.Opts.Paths, Store: l.Store, Storages: l.Storages, Runtimes: runtimes,
		Protector: l.Protector,
		Processes: l.Processes, Memory: l.Memory, Volumes: l.Volumes,
		Disks: qemuvm.Disks{Service: l.DiskOps, Processes: l.Processes}, Hooks: l.Hooks,
		Adopt: func(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
			return up.Failovers.PromoteReplicas(ctx, id, logf)
		},
	})
}

func (l *guestLayer) wirePower(up *Member, a *Agent) {
	l.Power = lifecycle.NewPower(lifecycle.PowerDeps{
		Node: l.Name, Paths: a.Opts.Paths, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache,
		Quorate: l.Store.Quorate, Files: l.Guests, Resources: l.Resources, Storages: l.Storages, Processes: l.Processes,
		Tasks: l.Tasks, Hooks: l.Hooks, Starter: l.Starter, AwaitsManager: up.Worker.AwaitsManager,
		HAArmed: up.Worker.Armed,
	})
}

// pauseReason returns why a guest is not expected to respond: it is frozen, or an operation holds its lock.
func (l *guestLayer) pauseReason(id model.VMID) string {
	if what := l.Tasks.Locks.Blockers()[id]; what != "" {
		return what
	}
	if l.Processes.Frozen(id) {
		return "frozen"
	}
	return ""
}

// startMigrated starts a container after a restart migration, unless HA was told to stop it meanwhile.
func (l *guestLayer) startMigrated(ctx context.Context, id model.VMID, logf guest.Logf) error {
	requested, managed := l.Resources.States()[id]
	err := l.Starter.Start(ctx, lifecycle.Request{ID: id, HAOnly: managed && requested != pveconf.HAIgnored, Log: logf})
	if errors.Is(err, lifecycle.ErrNotWanted) {
		logf("CT %s stays stopped because its requested HA state is no longer started", id)
		return nil
	}
	return err
}

// checkArrival returns an error if a guest could not start on this node. It runs before another node stops the guest to
// relocate it here.
func (l *guestLayer) checkArrival(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	set, err := l.Storages.Read(ctx)
	if err != nil {
		return err
	}
	l.Snippets.CatchUp(ctx, conf, set)
	if requested, managed := l.Resources.States()[id]; managed && requested != pveconf.HAIgnored {
		_, err = l.Starter.DryRunRecovery(ctx, id, conf)
	} else {
		err = l.Starter.DryRun(ctx, id, conf)
	}
	if err != nil {
		return err
	}
	releaseMemory, err := l.Memory.Admit(id, conf.MemoryMiB())
	if err == nil {
		releaseMemory() // this is only a check; the start reserves the memory again
	}
	return err
}

// wireRuntimes creates the QEMU and LXC runtimes. runtimes is the list for the starter, which uses the first runtime of
// each kind: the LXC runtime wrapped for synchronous replication, then the two plain ones. The process table shares
// runtimes[1:], so a test that replaces a runtime there replaces it for the starter too.
func (l *runtimeLayer) wireRuntimes(up *Member, a *Agent) (containers *lxcct.Runtime, runtimes []guest.Runtime) {
	paths := a.Opts.Paths
	l.Runtime = qemuvm.NewRuntime(qemuvm.RuntimeDeps{
		Node: l.Name, Paths: paths, Log: l.Log, Host: a.Host, Roster: l.Roster, PrepareNICs: l.prepareNICs,
		Snippets: l.Snippets, Networks: l.GuestNetworks, Delegated: l.isDelegated,
		ReplicatesDisk: func(id model.VMID, key string) bool { return up.Synchronous.ReplicatesDisk(id, key) },
	})
	containers = lxcct.NewRuntime(lxcct.RuntimeDeps{
		Node: l.Name, Paths: paths, Log: l.Log, PrepareNICs: l.prepareNICs, Networks: l.GuestNetworks,
		Storage: func(name string) (storage.Driver, error) { return l.Storages.Driver(name) },
	})
	runtimes = []guest.Runtime{syncrep.Containers{
		Runtime: containers, Planner: func() guest.Runtime { return runtimes[2] },
		BeforeMount: func(ctx context.Context, d lxc.Daemon) error { return up.Synchronous.BeforeMount(ctx, d) },
	}, l.Runtime, containers}
	return containers, runtimes
}

func (l *runtimeLayer) wireContainers(up *Member, containers *lxcct.Runtime) {
	l.Containers = lxcct.NewService(lxcct.ServiceDeps{
		Runtime: containers, Files: l.Guests, Processes: l.Processes, Memory: l.Memory, Storages: l.Storages,
		Protector: l.Protector, Replicates: up.Synchronous.Replicates, Admit: up.admitDisk,
	})
}

func (l *runtimeLayer) wireThaws() {
	l.Thaws = qemuvm.NewThaws(qemuvm.ThawsDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Processes: l.Processes,
	})
}

// wireInventory creates the components that list guests and their IP addresses.
func (l *runtimeLayer) wireInventory(up *Member, a *Agent) {
	l.Inventory = inventory.New(inventory.Deps{
		Node: l.Name, Paths: a.Opts.Paths, Log: l.Log, Cache: l.Cache, Files: l.Guests, Resources: l.Resources,
		Roster: l.Roster, Liveness: l.Liveness, Processes: l.Processes, Peers: l.Peers,
		ContainerPending: l.Containers.PendingReason, Store: l.Store, Storages: l.Storages,
		BackupIDs: func(ctx context.Context, name string) ([]model.VMID, error) {
			return up.Backups.GuestIDs(ctx, name)
		},
	})
	l.Addresses = addresses.NewObserver(addresses.ObserverDeps{
		Running: addresses.RunningGuests(l.Guests, l.Processes, l.Tasks.Locks.IsHeld), Neighbors: network.Neighbors,
	})
}

func (l *runtimeLayer) wireMetrics(up *Member, a *Agent) {
	l.Metrics = metrics.New(metrics.Deps{
		Log: l.Log, Version: a.Opts.Version.Version, Paths: a.Opts.Paths, Files: l.Guests, Processes: l.Processes,
		Storages: l.Storages, Quorate: l.Store.Quorate, History: l.History,
		BackupJobs: func() ([]api.BackupJob, error) { return up.BackupJobs.BackupJobs() },
		Heartbeats: func() *heartbeat.Service { return up.Heartbeats.Sender() },
		HAStatus:   func(ctx context.Context) (api.HAStatus, error) { return up.Backend.HA.HAStatus(ctx) },
		Traffic:    network.AllTraffic, Online: l.Liveness.Online, Certificates: up.servedCertificates,
		Replications: func(ctx context.Context) ([]api.Replication, string, error) {
			return up.Replication.Replications(ctx)
		},
		Sources: func() metrics.Sources {
			b := &up.Backend
			return metrics.Sources{
				Backups: b.BackupCatalog.List, BackupInventory: b.BackupJobs.BackupInventory,
				QueryCeph: b.Ceph.QueryCeph,
				Disks:     b.HostSettings.BlockDevices, DiskHealth: b.NodeDisks.DiskHealth,
				ZFSPools: b.NodeDisks.ZFSPools,
			}
		},
	})
}

// wireGuestChanges creates the components that create, import and edit guests, and change running ones.
func (l *runtimeLayer) wireGuestChanges(up *Member, a *Agent) {
	paths := a.Opts.Paths
	l.Balloons = qemuvm.NewBalloons(qemuvm.BalloonsDeps{
		Log: l.Log, Files: l.Guests, Processes: l.Processes, Memory: hostinfo.Memory,
	})
	l.Hotplug = qemuvm.NewHotplug(qemuvm.HotplugDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Files: l.Guests, Locks: l.Tasks.Locks, Storages: l.Storages,
		Runtime: l.Runtime, Protector: l.Protector, Memory: l.Memory, Volumes: l.Volumes,
		BeforeDiskChange: up.Synchronous.BeforeDiskChange, Admit: up.admitDisk,
	})
	l.Creator = provision.NewCreator(provision.CreatorDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Host: a.Host, Storages: l.Storages, Volumes: l.Volumes,
		Processes: l.Processes, RunDir: paths.LXCRun(), Datacenter: l.datacenter, Quotas: l.Quotas,
		DestroyDir: paths.Destroys(), NewVolumesDir: paths.NewVolumes(), Snippets: l.Snippets,
		CheckAddresses: l.GuestNetworks.CheckEdit,
	})
	l.Editor = provision.NewEditor(provision.EditorDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Files: l.Guests, Processes: l.Processes, Tasks: l.Tasks,
		Creator: l.Creator, Storages: l.Storages, Volumes: l.Volumes, Hotplug: l.Hotplug, Resources: l.Resources,
		ApplyToContainer: l.Containers.Apply, CheckAddresses: l.GuestNetworks.CheckEdit, Recoverable: l.Recoverable,
	})
	l.Importer = provision.NewImporter(provision.ImporterDeps{
		Node: l.Name, Store: l.Store, Files: l.Guests, Locks: l.Tasks.Locks, Storages: l.Storages, Volumes: l.Volumes,
		Runtime: l.Runtime, Starter: l.Starter, Quotas: l.Quotas,
	})
}

func (l *runtimeLayer) wireProvisioner(up *Member) {
	l.Provisioner = provision.NewProvisioner(provision.ProvisionerDeps{
		Quorate: l.Store.Quorate, Files: l.Guests, Tasks: l.Tasks, Creator: l.Creator, Starter: l.Starter,
		RemoveHAResource: up.HAFiles.Resources.HARemove, RemoveReplication: up.Replication.BeforeDestroy,
		Arbiters:   l.Arbiters,
		References: func(id model.VMID) ([]api.GuestReference, error) { return up.References.References(id) },
		RemoveFromBackupJobs: func(ctx context.Context, id model.VMID) error {
			return up.BackupJobs.RemoveGuest(ctx, id)
		},
		Forget: l.Metrics.Forget, AddHAResource: up.HAFiles.Resources.HAAdd,
	})
}

func (l *runtimeLayer) wireContainerVolumes() {
	l.ContainerVolumes = lxcct.NewVolumes(lxcct.VolumesDeps{
		Containers: l.Containers, Storages: l.Storages, Tasks: l.Tasks, Ended: l.Ctx.Done(),
		Editor: state.GuestEditor{Node: l.Name, Store: l.Store}, WithDisks: l.Starter.WithDisks,
	})
}

func (l *runtimeLayer) containerDisks() lxcct.Disks {
	return lxcct.Disks{Runtime: l.Containers.Runtime, Storages: l.Storages, Processes: l.Processes}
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
			users, err := m.Accounts.AccessDB()
			return err == nil && users.Delegated(id)
		})
	})
	wg.Go(func() { m.Health.WatchGuest(ctx, id, vm) })
	wg.Go(func() { m.Hotplug.Follow(ctx, id, vm) })
	wg.Wait()
}

func (l *transferLayer) wireSyncReplication(a *Agent, timings lease.Params) {
	l.Synchronous = syncrep.New(syncrep.Deps{
		Node: l.Name, Paths: a.Opts.Paths, Log: l.Log, Store: l.Store, Cache: l.Cache, Files: l.Guests,
		Storages:  l.Storages,
		Processes: l.Processes, Locks: l.Tasks.Locks, Arbiters: l.Arbiters, Peers: l.Peers, Quorate: l.Store.Quorate,
		Online: l.Liveness.Online, Guards: l.Protector.Guards, Timeout: timings.Lease, IdleDelay: syncrep.IdleDelay,
		Volumes:    func(job pveconf.Replication) ([]string, []string, error) { return l.Replication.Volumes(job) },
		HasNoDisks: func(job pveconf.Replication) bool { return l.Replication.HasNoDisks(job) },
		Reboot: func(ctx context.Context, id model.VMID) error {
			_, err := l.Power.Reboot(ctx, id, api.PowerRequest{})
			return err
		},
	})
}

// wireReplication creates both sides of scheduled replication.
func (l *transferLayer) wireReplication(a *Agent) {
	l.Replicas = replication.NewReplicas(replication.ReplicasDeps{
		Ctx: l.Ctx, Node: l.Name, Cache: l.Cache, Files: l.Guests, Keeper: l.replicaReceiver(),
		Synchronous: l.Synchronous,
	})
	l.Replication = replication.NewScheduler(replication.SchedulerDeps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Roster: l.Roster, Files: l.Guests,
		Storages: l.Storages, Quorate: l.Store.Quorate, Tasks: l.Tasks, Disks: l.DiskOps, Processes: l.Processes,
		Peers: l.Peers, Replicas: l.Replicas, Arbiters: l.Arbiters, Synchronous: l.Synchronous,
		Recoverable: l.Recoverable,
	})
}

// wireMigration creates both sides of migration.
func (l *transferLayer) wireMigration(up *Member, a *Agent) {
	paths := a.Opts.Paths
	l.Leftovers = migration.NewLeftovers(migration.LeftoversDeps{
		Dir: paths.Leftovers(), Node: l.Name, Log: l.Log, Store: l.Store, Storages: l.Storages, Locks: l.Tasks.Locks,
	})
	l.Queue = migration.NewQueue(migration.QueueDeps{Processes: l.Processes})
	shared := &migration.Shared{
		Node: l.Name, Dir: paths.QEMURun(), Store: l.Store, Processes: l.Processes, Storages: l.Storages, Host: a.Host,
		Runtime: l.Runtime, Claims: &qemumigrate.Claims{}, Leftovers: l.Leftovers,
		Containers: l.containerDisks(), Start: l.startMigrated, DryRunStart: l.checkArrival, Synchronous: l.Synchronous,
	}
	l.MigrationTarget = migration.NewTarget(migration.TargetDeps{
		Shared: shared, Log: l.Log, Addresses: l.addresses, Peers: l.Peers, Files: l.Guests, Cache: l.Cache,
		Quorate: l.Store.Quorate, Locks: l.Tasks.Locks, Paths: paths, Lease: l.Liveness, Protector: l.Protector,
		Memory: l.Memory, Replicas: l.Replicas, Keeper: l.replicaReceiver(), Leaving: &l.leaving, Ctx: l.Ctx,
	})
	l.MigrationSource = migration.NewSource(migration.SourceDeps{
		Shared: shared, Files: l.Guests, Roster: l.Roster, Quorate: l.Store.Quorate, Cache: l.Cache,
		Liveness: l.Liveness, Tasks: l.Tasks, Peers: l.Peers, Allowed: l.Resources.CheckNotFrozen, Queue: l.Queue,
		Replication: l.Replication, History: l.History, Hooks: l.Hooks, SaveSnippets: l.Snippets.Save,
		WhyHAReverts: func(id model.VMID, target string) string {
			return ha.Assess(l.Name, up.Manager.Params, up.Manager.View()).WhyHAReverts(id, target)
		},
	})
}

func (l *transferLayer) wireDiskAdmin() {
	l.Disks = diskadmin.New(diskadmin.Deps{
		Node: l.Name, Log: l.Log, Files: l.Guests, Roster: l.Roster, Store: l.Store, Quorate: l.Store.Quorate,
		Processes: l.Processes, Tasks: l.Tasks, Resources: l.Resources, Storages: l.Storages, Disks: l.DiskOps,
		Migrations: l.MigrationSource, Editor: l.Editor, LeaveStopped: l.Power.LeaveStopped, Quotas: l.Quotas,
		Online: l.Liveness.Online, Recoverable: l.Recoverable,
	})
}

func (l *transferLayer) migrationNetwork() migration.Network {
	return migration.Network{Node: l.Name, Roster: l.Roster, Peers: l.Peers, Online: l.Liveness.Online}
}
