package agent

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/admin/removal"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/ha/diskfault"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/ha/nodestatus"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// wireFencing creates the components that detect and fence failed nodes, and those that report on this one.
func (m *Member) wireFencing(a *Agent, timings lease.Params) {
	paths := a.Opts.Paths
	m.Heartbeats = fencing.NewHeartbeats(fencing.HeartbeatsDeps{
		Node: m.Name, Log: m.Log, Cache: m.Cache, Roster: m.Roster, Processes: m.Processes, Locks: m.Tasks.Locks,
		Lease:   m.Liveness,
		Timeout: fencing.QueryTimeout, TakeAfter: timings.TakeAfter(),
	})
	m.Fencing = fencing.NewFencer(fencing.FencerDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Liveness: m.Liveness,
		Heartbeat: m.Heartbeats.LastSeen, Quorate: m.Store.Quorate, Profile: timings,
	})
	m.Failovers = failover.New(failover.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Files: m.Guests, Storages: m.Storages,
		Quorate: m.Store.Quorate, Liveness: m.Liveness, Lease: m.Liveness, Fencing: m.Fencing, Tasks: m.Tasks,
		Processes: m.Processes, Starter: m.Starter, Replicas: m.Replicas, Keeper: m.replicaKeeper(),
		Resources: m.Resources, TakeAfter: timings.TakeAfter(), VanishAfter: time.Minute, Synchronous: m.Synchronous,
		AskOwner: func(ctx context.Context, node string, r failover.ReleaseRequest) (int64, error) {
			ctx, cancel := context.WithTimeout(ctx, 2*m.Storages.Timeout()) // the owner may wait for a storage
			defer cancel()
			return peer.Call[int64](ctx, m.Peers, node, failover.ReleasePath, r)
		},
	})
	m.Health = nodestatus.NewHealth(nodestatus.HealthDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Liveness: m.Liveness, Clock: sys.BootTime,
		Bridge: a.Cfg.Bridge, ProbeDir: filepath.Join(paths.Run, "probe"), Command: a.Opts.Probe,
		Place: m.Storages.Place, Mark: m.Protector.MarkerName(m.Name), Held: m.held, Wake: m.wakeWorker,
		Retry: nodestatus.RetryInterval, Renew: timings.Renew, Activate: m.Storages.Activate,
		NetworkChanging: func() bool { return m.Network.Applying() },
		Settled:         func(id model.VMID, p *guest.Process) error { return guest.CheckNotMigrating(m.Guests, id, p) },
		Panics:          nodestatus.PanicRecords{Dir: paths.QEMURun()}, NoSpace: m.Arbiters.OutOfSpace,
		LostLocks: sys.HasLostLocks,
		Restart: func(ctx context.Context, id model.VMID, p *guest.Process, why string) error {
			return m.Power.RestartForDisks(ctx, id, p, why)
		},
	})
	m.Load = nodestatus.NewLoad(nodestatus.LoadDeps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, Paths: paths,
		Processes: m.Processes, Machine: sys.Cgroup(paths.CgroupRoot), Memory: hostinfo.Memory, Clock: sys.BootTime,
		Merge: m.Memory.TuneKSM,
	})
	m.Idle = nodestatus.NewIdle(nodestatus.IdleDeps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, Processes: m.Processes,
		Locks: m.Tasks.Locks,
	})
	m.Bridges = nodestatus.Bridges{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, List: network.Bridges,
	}
}

// held returns why a guest is not expected to respond: it is frozen, or an operation holds its lock.
func (m *Member) held(id model.VMID) string {
	if what := m.Tasks.Locks.Blockers()[id]; what != "" {
		return what
	}
	if m.Processes.Frozen(id) {
		return "frozen"
	}
	return ""
}

// wireHA creates the HA manager and worker, and the components that depend on them.
func (m *Member) wireHA(a *Agent, timings lease.Params) {
	book, params := new(state.RuleCache), hacontrol.Params(timings)
	m.Manager = hacontrol.NewManager(hacontrol.ManagerDeps{
		Node: m.Name, Log: m.Log, Store: m.Store, Quorate: m.Store.Quorate, Cache: m.Cache, Liveness: m.Liveness,
		Rules: book, Fencing: m.Fencing, Params: params, Woken: m.ManagerWake,
	})
	m.Verdicts = verdict.NewStartChecker(verdict.StartCheckerDeps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, Storages: m.Storages,
		Starter: m.Starter, Failovers: m.Failovers,
	})
	m.Worker = hacontrol.NewWorker(hacontrol.WorkerDeps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Quorate: m.Store.Quorate, Cache: m.Cache,
		Files: m.Guests, Lease: m.Liveness, Guard: m.Liveness, Processes: m.Processes, Locks: m.Tasks.Locks,
		Tasks: a.Tasks, Starter: m.Starter, Protector: m.Protector, Storages: m.Storages, Hooks: m.Hooks,
		Queue: m.Queue, Migrations: m.MigrationSource, Rules: book, Params: params, Woken: m.WorkerWake,
		ReportStray: m.Heartbeats.ReportStray,
	})
	m.Power = lifecycle.NewPower(lifecycle.PowerDeps{
		Node: m.Name, Paths: a.Opts.Paths, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache,
		Quorate: m.Store.Quorate, Files: m.Guests, Resources: m.Resources, Storages: m.Storages, Processes: m.Processes,
		Tasks: m.Tasks, Hooks: m.Hooks, Starter: m.Starter, AwaitsManager: m.Worker.AwaitsManager, HAArmed: m.Worker.Armed,
	})
	m.Shutdown = maintenance.NewShutdown(maintenance.ShutdownDeps{
		Ctx: m.Ctx, Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, Worker: m.Worker,
		Processes: m.Processes, Locks: m.Tasks.Locks, Tasks: a.Tasks, Starter: m.Starter, Liveness: m.Liveness,
		RefuseMigrations: m.leaving.Store, Wake: m.wakeWorker, Power: maintenance.PowerOff, Rank: m.Power.StartRank,
		Stop: m.Power.StopForShutdown, ShuttingDown: maintenance.MachineShuttingDown,
		Timeout: maintenance.RecoveryTimeout, StateFile: a.Opts.Paths.ShutdownState(),
	})
	rules := haadmin.NewRules(haadmin.RulesDeps{
		Store: m.Store, Cache: m.Cache, Roster: m.Roster, Known: m.Resources.List, View: m.Manager.View,
		Recoverable: m.Recoverable,
	})
	m.HAFiles = configfiles.HA{
		Rules: rules,
		Fencing: haadmin.NewFenceDevices(haadmin.FenceDevicesDeps{
			Store: m.Store, Cache: m.Cache, Roster: m.Roster, Drivers: m.Fencing,
		}),
		Resources: haadmin.NewResourceService(haadmin.ResourceServiceDeps{
			Resources: m.Resources, Log: m.Log, Store: m.Store, Cache: m.Cache, Files: m.Guests, Storages: m.Storages,
			Purge: rules.PurgeRules, Snippets: m.Snippets,
		}),
	}
}

// newRemoval creates the component that removes lost nodes. It needs the HA components.
func (m *Member) newRemoval(a *Agent, timings lease.Params) *removal.Service {
	return removal.New(removal.Deps{
		Node: m.Name, Store: m.Store, Cache: m.Cache, Storages: m.Storages, Liveness: m.Liveness, Signs: m.Fencing.Signs,
		Failovers: m.Failovers, Protector: m.Protector, Resources: m.Resources, Tasks: m.Tasks, TakeAfter: timings.TakeAfter(),
		Drop: a.Remove, RemoveHA: m.HAFiles.Resources.HARemove, RemoveJob: m.Replication.RemoveReplication,
	})
}

// stopGrace is how long QEMU may take to flush its disks when its node has been removed.
const stopGrace = 5 * time.Second

// stopOrphans stops the guests that still run on a node that was removed while it was isolated. The cluster may restore
// them elsewhere, and this node is about to lose the means to manage them.
func (m *Member) stopOrphans() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.Ctx), 2*stopGrace)
	defer cancel()
	var wg sync.WaitGroup
	for id, p := range m.Processes.List() {
		wg.Go(func() {
			m.Log.Warn("stopping a guest because this node was removed from the cluster", "vmid", id)
			if err := p.Stop(ctx, stopGrace); err != nil {
				m.Log.Error("cannot stop the guest; power off this machine", "vmid", id, "err", err)
			} else if err := p.WaitCleaned(ctx); err != nil {
				m.Log.Warn("cannot clean up after the guest", "vmid", id, "err", err)
			}
		})
	}
	wg.Wait()
}

// wireDiskFaults creates the component that reacts to storage errors of guests.
func (m *Member) wireDiskFaults() {
	m.DiskFaults = diskfault.New(diskfault.Deps{
		Node: m.Name, Log: m.Log, Running: m.Processes.List, Post: m.Notifications.Post, NoSpace: m.Arbiters.OutOfSpace,
		StorageError: m.Health.GuestError, LostLocks: sys.HasLostLocks, Restart: m.Power.RestartForDisks,
		KeptRunning: func(id model.VMID) bool { return m.Resources.States()[id] == pveconf.HAStarted && m.Worker.Armed() },
	})
}
