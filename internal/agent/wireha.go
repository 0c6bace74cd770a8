package agent

import (
	"context"
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/backup/vzdump"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/diskfault"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/ha/nodestatus"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// wireFencing creates the components that detect and fence failed nodes, and fail their guests over to replicas.
func (l *haLayer) wireFencing(timings lease.Params) {
	l.Heartbeats = fencing.NewHeartbeats(fencing.HeartbeatsDeps{
		Node: l.Name, Log: l.Log, Cache: l.Cache, Roster: l.Roster, Processes: l.Processes, Locks: l.Tasks.Locks,
		Lease:   l.Liveness,
		Timeout: fencing.QueryTimeout, TakeoverDelay: timings.TakeoverDelay(),
	})
	l.Fencing = fencing.NewFencer(fencing.FencerDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Liveness: l.Liveness,
		Heartbeat: l.Heartbeats.LastSeen, Quorate: l.Store.Quorate, Profile: timings,
	})
	l.Failovers = failover.New(failover.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Files: l.Guests, Storages: l.Storages,
		Quorate: l.Store.Quorate, Liveness: l.Liveness, Lease: l.Liveness, Fencing: l.Fencing, Tasks: l.Tasks,
		Processes: l.Processes, Starter: l.Starter, Replicas: l.Replicas, Receiver: l.replicaReceiver(),
		Resources: l.Resources, TakeoverDelay: timings.TakeoverDelay(), VanishAfter: time.Minute,
		Synchronous: l.Synchronous,
		RequestRelease: func(ctx context.Context, node string, r failover.ReleaseRequest) (int64, error) {
			ctx, cancel := context.WithTimeout(ctx, 2*l.Storages.Timeout()) // the owner may wait for a storage
			defer cancel()
			return l.Peers.Call[int64](ctx, node, failover.ReleasePath, r)
		},
	})
}

// wireNodeStatus creates the components that publish this node's health, load, idle guests and bridges.
func (l *haLayer) wireNodeStatus(up *Member, a *Agent, timings lease.Params) {
	paths := a.Opts.Paths
	l.Health = nodestatus.NewHealth(nodestatus.HealthDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Liveness: l.Liveness, Clock: sys.BootTime,
		Bridge: a.Cfg.Bridge, ProbeDir: filepath.Join(paths.Run, "probe"), Command: a.Opts.Probe,
		Location: l.Storages.Place, ProbeName: l.Protector.MarkerName(l.Name), PauseReason: l.pauseReason,
		Wake:  l.wakeWorker,
		Retry: nodestatus.RetryInterval, Renew: timings.Renew, Activate: l.Storages.Activate,
		NetworkChanging: func() bool { return up.Network.Applying() },
		CheckSettled: func(id model.VMID, p *guest.Process) error {
			return guest.CheckNotMigrating(l.Guests, id, p)
		},
		Panics: nodestatus.PanicRecords{Dir: paths.QEMURun()}, NoSpace: l.Arbiters.OutOfSpace,
		LostLocks: sys.HasLostLocks,
		Restart: func(ctx context.Context, id model.VMID, p *guest.Process, why string) error {
			return l.Power.RestartForDisks(ctx, id, p, why)
		},
	})
	l.Load = nodestatus.NewLoad(nodestatus.LoadDeps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Paths: paths,
		Processes: l.Processes, Machine: sys.Cgroup(paths.CgroupRoot), Memory: hostinfo.Memory, Clock: sys.BootTime,
		TuneKSM: l.Memory.TuneKSM,
	})
	l.Idle = nodestatus.NewIdle(nodestatus.IdleDeps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Processes: l.Processes,
		Locks: l.Tasks.Locks,
	})
	l.Bridges = nodestatus.Bridges{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, List: network.Bridges,
	}
}

// wireHAControl creates the HA manager, which decides where guests run; the start checker, which tests whether this
// node could start other nodes' guests; and the HA worker, which starts and stops this node's guests.
func (l *haLayer) wireHAControl(a *Agent, timings lease.Params) {
	ruleCache, params := new(state.RuleCache), hacontrol.Params(timings)
	l.Manager = hacontrol.NewManager(hacontrol.ManagerDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Quorate: l.Store.Quorate, Cache: l.Cache, Liveness: l.Liveness,
		Rules: ruleCache, Fencing: l.Fencing, Params: params, Woken: l.ManagerWake,
	})
	l.Verdicts = verdict.NewStartChecker(verdict.StartCheckerDeps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Storages: l.Storages,
		Starter: l.Starter, Failovers: l.Failovers,
	})
	l.Worker = hacontrol.NewWorker(hacontrol.WorkerDeps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Quorate: l.Store.Quorate, Cache: l.Cache,
		Files: l.Guests, Lease: l.Liveness, Guard: l.Liveness, Processes: l.Processes, Locks: l.Tasks.Locks,
		Tasks: a.Tasks, Starter: l.Starter, Protector: l.Protector, Storages: l.Storages, Hooks: l.Hooks,
		Queue: l.Queue, Migrations: l.MigrationSource, Rules: ruleCache, Params: params, Woken: l.WorkerWake,
		ReportStray: l.Heartbeats.ReportStray,
	})
}

func (l *haLayer) wireShutdown(a *Agent) {
	l.Shutdown = maintenance.NewShutdown(maintenance.ShutdownDeps{
		Ctx: l.Ctx, Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Worker: l.Worker,
		Processes: l.Processes, Locks: l.Tasks.Locks, Tasks: a.Tasks, Starter: l.Starter, Liveness: l.Liveness,
		RefuseMigrations: l.leaving.Store, Wake: l.wakeWorker, Power: maintenance.PowerOff, Rank: l.Power.StartRank,
		Stop: l.Power.StopForShutdown, ShuttingDown: maintenance.MachineShuttingDown,
		Timeout: maintenance.RecoveryTimeout, StateFile: a.Opts.Paths.ShutdownState(),
	})
}

// wireHAFiles creates the components that edit HA rules, fence devices and resources.
func (l *haLayer) wireHAFiles() {
	rules := haadmin.NewRules(haadmin.RulesDeps{
		Store: l.Store, Cache: l.Cache, Roster: l.Roster, Resources: l.Resources.List, View: l.Manager.View,
		Recoverable: l.Recoverable,
	})
	l.HAFiles = configfiles.HA{
		Rules: rules,
		Fencing: haadmin.NewFenceDevices(haadmin.FenceDevicesDeps{
			Store: l.Store, Cache: l.Cache, Roster: l.Roster, Drivers: l.Fencing,
		}),
		Resources: haadmin.NewResourceService(haadmin.ResourceServiceDeps{
			Resources: l.Resources, Log: l.Log, Store: l.Store, Cache: l.Cache, Files: l.Guests, Storages: l.Storages,
			Purge: rules.PurgeRules, Snippets: l.Snippets,
		}),
	}
}

func (l *haLayer) wireDiskFaults(up *Member) {
	l.DiskFaults = diskfault.New(diskfault.Deps{
		Node: l.Name, Log: l.Log, Running: l.Processes.List, Post: up.Notifications.Post,
		NoSpace:      l.Arbiters.OutOfSpace,
		StorageError: l.Health.GuestError, LostLocks: sys.HasLostLocks, Restart: l.Power.RestartForDisks,
		KeptRunning: func(id model.VMID) bool {
			return l.Resources.States()[id] == pveconf.HAStarted && l.Worker.Armed()
		},
	})
}

func (l *haLayer) wireHANodes(up *Member, timings lease.Params) {
	l.managerView = haadmin.ManagerView{Node: l.Name, Params: hacontrol.Params(timings), View: l.Manager.View}
	l.haNodes = haadmin.NewNodes(haadmin.NodesDeps{
		Store: l.Store, Roster: l.Roster, Shutdown: l.Shutdown.ShutdownNode, Drain: l.Shutdown.DrainNode,
		RackChanged: up.Ceph.RackChanged,
	})
}

func (l *haLayer) wireDrain(a *Agent) {
	l.drain = maintenance.NewDrain(maintenance.DrainDeps{
		Node: l.Name, Roster: l.Roster, Liveness: l.Liveness, Locks: l.Tasks.Locks, Queue: l.Queue,
		Processes: l.Processes, Migrations: l.MigrationSource, Tasks: a.Tasks, Assessment: l.managerView.Assessment,
		Managed: l.Worker.Resources, SetMaintenance: l.haNodes.Maintenance, Interrupt: l.Tasks.Interrupt,
	})
}

func (l *haLayer) haStatusForBackups(id model.VMID) vzdump.HAStatus {
	requested, managed := l.Resources.States()[id]
	if !managed || !l.Worker.Armed() {
		return vzdump.HAStatus{}
	}
	state := l.Worker.View().Statuses[id].State
	return vzdump.HAStatus{
		Managed: true,
		Leaving: requested != pveconf.HAStarted || state == ha.StatusMigrate || state == ha.StatusRelocate,
	}
}
