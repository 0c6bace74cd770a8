package agent

import (
	"context"
	"path/filepath"
	"slices"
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
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/cluster/trust"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	core "sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/vm/qemu"
)

// wireBackups creates the components that take, schedule, list and browse backups.
func (l *backupLayer) wireBackups(up *Member, a *Agent) {
	l.BackupEngine = worker.Local{}
	if a.Opts.BackupWorker != nil {
		l.BackupEngine = worker.Process{
			Command: a.Opts.BackupWorker, Cgroup: filepath.Join(a.Opts.Paths.CgroupRoot, "sauh", "backup"),
			Refresh: l.Storages.RefreshPasswords,
		}
	}
	vms := disks.VMCapturer{
		Disks: l.DiskOps, Managed: func(id model.VMID) bool { return l.Resources.States()[id] != "" },
	}
	containers := lxcct.Capturer{Disks: l.containerDisks(), Scratch: l.DiskOps.Scratch(), Idle: vms}
	l.DiskOps.ReleaseContainer = containers.Release
	l.Backups = backups.New(backups.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Storages: l.Storages, Tasks: a.Tasks,
		Engine: l.backupEngine, Lease: l.Liveness, Post: up.Notifications.Post,
		Users: func() (*access.Database, error) { return up.Backend.Access.AccessDB() },
	})
	browse := worker.Local{}.Browse
	if process, ok := l.BackupEngine.(worker.Process); ok {
		browse = process.Browse
	}
	l.BackupFiles = filerestore.New(filerestore.Deps{
		Resolve: l.Backups.Resolve, Browse: browse, Cache: filepath.Join(a.Opts.Paths.State, "file-restore"),
		HasKVM: func() bool {
			accel, _, err := a.Host.QEMU()
			return err == nil && accel.Name == qemu.KVM
		},
	})
	l.BackupRuns = vzdump.New(vzdump.Deps{
		Node: l.Name, Cluster: l.Cluster.Name, Store: l.Store, Quorate: l.Store.Quorate, Files: l.Guests,
		Tasks:     l.Tasks,
		Processes: l.Processes, Hooks: l.Hooks, Starter: l.Starter, Storages: l.Storages, Catalog: l.Backups,
		Engine:      l.BackupEngine,
		Disks:       l.DiskOps,
		Capturers:   map[model.GuestKind]capture.Capturer{model.VM: vms, model.CT: containers},
		Arbiters:    l.Arbiters,
		ClusterDump: a.Recovery.ClusterDump,
		Restarts:    filepath.Join(a.Opts.Paths.Run, "backup-restarts"), Log: l.Log, HAStatus: up.haStatusForBackups,
		NodeDefaults: func() core.NodeDefaults { return l.BackupJobs.NodeDefaults() },
		References:   func(id model.VMID) ([]byte, error) { return l.References.Record(id) },
		UsesSendmail: up.Notifications.UsesSendmail,
		Notify: func(ctx context.Context, o core.Options, upid string, outcomes []core.Outcome, err error) {
			l.BackupJobs.Notify(ctx, o, upid, outcomes, err)
		},
	})
	l.BackupJobs = backupjobs.New(backupjobs.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Quorate: l.Store.Quorate, Online: l.Liveness.Online,
		Task: a.Tasks.Task, Start: l.BackupRuns.Run, Resolve: l.Backups.Resolve, Engine: l.BackupEngine,
		Post: up.Notifications.Post, Users: func() (*access.Database, error) { return up.Backend.Access.AccessDB() },
		DefaultsFile: a.Opts.Paths.VZDump,
	})
}

func (l *backupLayer) wireRestores(up *Member, a *Agent) {
	l.References = references.New(references.Deps{
		Cluster: l.Cluster.UUID, Cache: l.Cache, AwaitCache: l.Tasks.AwaitCache, Users: l.Accounts.AccessDB,
		Networks: l.SDN, Forwards: l.GuestNetworks, Jobs: l.BackupJobs, Rules: up.HAFiles.Rules,
		AddHAResource: up.HAFiles.Resources.HAAdd,
		SetUpReplication: func(ctx context.Context, r api.ReplicationSetup) (api.NewReplication, error) {
			return up.ReplicaSetup.SetUpReplication(ctx, r)
		},
	})
	l.Restores = restore.New(restore.Deps{
		Recoverable: l.Recoverable, References: l.References,
		Node: l.Name, Dir: filepath.Join(a.Opts.Paths.State, "restores"), Log: l.Log, Store: l.Store,
		Quorate: l.Store.Quorate, Files: l.Guests, Tasks: l.Tasks, Storages: l.Storages, Volumes: l.Volumes,
		Processes: l.Processes, Resources: l.Resources, Creator: l.Creator, Starter: l.Starter, Disks: l.DiskOps,
		Catalog: l.Backups, Engine: l.BackupEngine, Arbiters: l.Arbiters, AddHAResource: up.HAFiles.Resources.HAAdd,
		Forget: l.Metrics.Forget, Quotas: l.Quotas,
	})
}

func (l *backupLayer) backupEngine() backup.Engine { return l.BackupEngine }

func (l *adminLayer) wireReaddress(a *Agent) {
	l.Readdress = readdress.New(readdress.Deps{
		Node: l.Name, Paths: a.Opts.Paths, Log: l.Log, Store: l.Store, Cache: l.Cache, Online: l.Liveness.Online,
		Tasks: a.Tasks.ListTasks, Certify: l.reissueCertFor, Redirect: l.redirectPeer, CephClients: l.hasCephClients,
		Restart: func() { a.fail(errRestart) },
	})
}

func (l *adminLayer) wireGeneration(a *Agent, timings lease.Params) {
	l.Generation = recovery.NewWatcher(recovery.WatcherDeps{
		Node: l.Name, Cluster: l.Cluster, Paths: a.Opts.Paths, Log: l.Log, Store: l.Store, Cache: l.Cache,
		Storages:  l.Storages,
		Processes: l.Processes, Lease: l.Liveness, Profile: timings, Quorate: l.Store.Quorate,
		Online:   l.Liveness.Online,
		IsMember: trust.Verifier{Cache: l.Cache}.Member,
	})
}

func (l *adminLayer) wireNodeNetwork(a *Agent, timings lease.Params) {
	l.Network = nodenetwork.New(nodenetwork.Deps{
		Node: l.Name, Paths: a.Opts.Paths, Tasks: a.Tasks, Lease: timings, Nodes: l.Roster.Nodes,
		Online:   l.Liveness.Online,
		Storages: l.Health.ConfirmStorages, Addresses: l.Readdress,
		CheckBridges:   func(removed []string) error { return l.Recoverable.CheckBridges(l.Name, removed) },
		PublishBridges: func(ctx context.Context) error { return l.Bridges.Flush(ctx) },
		LeaseRemaining: func(ctx context.Context) (time.Duration, error) {
			st, err := guard.New(a.Opts.Paths.GuardSocket()).Status(ctx)
			if err != nil || !st.Leased {
				return 0, err
			}
			return time.Duration(st.LeftMS-st.SpreadMS) * time.Millisecond, nil
		},
		HAGuests: func() (local, all int) {
			states := l.Resources.States()
			for _, id := range l.Guests.Of(l.Name) {
				if state, ok := states[id]; ok && state != pveconf.HAIgnored {
					local++
				}
			}
			return max(local, len(l.Liveness.Guarded())), len(states)
		},
	})
}

// wireConfiguration creates the components that administer Ceph and the configuration files.
func (l *adminLayer) wireConfiguration(a *Agent, timings lease.Params) {
	cephLog := l.Log.With("part", "ceph")
	l.Ceph = cephadmin.New(cephadmin.Deps{
		Node: l.Name, Roster: l.Roster, Log: cephLog, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks,
		Storages: l.Storages, Profile: timings, SinceContact: l.Fencing.SinceContact,
		Supervisor: daemons.New(l.Name, filepath.Join(a.Opts.Paths.CgroupRoot, "sauh", "ceph"), cephLog),
		Fencing:    l.HAFiles.Fencing,
	})
	l.ConfigFiles = configfiles.New(configfiles.Deps{
		HA: l.HAFiles, Node: l.Name, Log: l.Log, Cache: l.Cache, Roster: l.Roster, Peers: l.Peers,
		Store:    l.usersStore(),
		Writable: l.Membership.Writable, Online: l.Liveness.Online, Storages: l.Storages, Replication: l.Replication,
		SDNWarnings: l.SDN.Warnings, CheckMigrationNetwork: l.migrationNetwork().Check, Recoverable: l.Recoverable,
		Certificate: l.CustomCert, NodeCertFile: a.Opts.Paths.NodeCert(),
		Guests: provision.NewFileWriter(provision.FileWriterDeps{
			Editor: l.Editor, Importer: l.Importer, Migrate: l.MigrationSource.Migrate, Tasks: a.Tasks,
			MayDelete: l.Replication.BeforeDestroy, Storages: l.Storages,
		}),
	})
	l.CustomCert.DropFiles = func() error { return l.ConfigFiles.DropCertificateFiles(l.Ctx) }
}

// wireNotifications creates the notification service. It runs doctor through the backend, which is set afterwards.
func (l *adminLayer) wireNotifications(up *Member) {
	l.Notifications = notify.New(notify.Deps{
		Node: l.Name, Cluster: l.Cluster.Name, Log: l.Log.With("part", "notify"), Store: l.Store, Cache: l.Cache,
		Peers: notify.AgentPeers{Client: l.Peers}, Quorate: l.Store.Quorate, Online: l.Liveness.Online,
		Alarms: l.Heartbeats.Alarms, Timing: notify.DefaultTiming(),
		Users:   func() (*access.Database, error) { return l.Accounts.AccessDB() },
		Check:   func(ctx context.Context) (api.HACheck, error) { return up.Backend.HA.HACheck(ctx, false) },
		Examine: func(ctx context.Context) (api.Examination, error) { return server.Examine(ctx, up.Backend) },
	})
	l.Notifications.Register(l.Peers)
}

func (l *adminLayer) wireACME(a *Agent) {
	l.ACME = acme.New(acme.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks, Peers: l.Peers,
		NodeCert: l.CustomCert,
		Config:   l.nodeConfig(), Address: l.ClusterAddress.ClusterAddress, Post: l.Notifications.Post,
		HTTPAddress: ":80", CABundle: "/etc/ssl/certs/ca-certificates.crt",
	})
}

func (l *adminLayer) wireRemoval(a *Agent, timings lease.Params) {
	l.Removal = removal.New(removal.Deps{
		Node: l.Name, Store: l.Store, Cache: l.Cache, Storages: l.Storages, Liveness: l.Liveness,
		LivenessSignals: l.Fencing.LivenessSignals,
		Failovers:       l.Failovers, Protector: l.Protector, Resources: l.Resources, Tasks: l.Tasks,
		TakeoverDelay: timings.TakeoverDelay(),
		RemoveNode:    a.Remove, RemoveHA: l.HAFiles.Resources.HARemove, RemoveJob: l.Replication.RemoveReplication,
	})
}

func (l *adminLayer) wireSystem(a *Agent) {
	l.system = nodesystem.New(nodesystem.Deps{
		Node: l.Name, Paths: a.Opts.Paths, Tasks: a.Tasks, Post: l.Notifications.Post,
	})
}

func (l *adminLayer) wireUpdates(a *Agent) {
	node := update.NewNode(update.NodeDeps{
		Node: l.Name, Cache: l.Cache, Tasks: a.Tasks, Peers: l.Peers, Online: l.Liveness.Online, Processes: l.Processes,
		System: l.system, Drain: l.drain, Nodes: l.haNodes, Assessment: l.managerView.Assessment,
		Managed: l.Worker.Resources, Checks: l.MigrationSource,
		Migrate: l.MigrationSource.Migrate, Power: l.Power, Replications: l.Replication, Ceph: l.Ceph,
		CephDaemons: l.Ceph,
		Store:       l.Store,
		QEMU:        func(ctx context.Context) error { _, _, err := a.Host.AwaitQEMU(ctx); return err },
	})
	l.Updates = update.New(update.Deps{
		Node: l.Name, BootID: a.BootID, Log: l.Log, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks,
		Online: l.Liveness.Online, Post: l.Notifications.Post, Machine: node, Noout: node,
		Timing: update.DefaultTiming(),
	})
}

func (l *adminLayer) wireReplicaSetup() {
	l.ReplicaSetup = replicasetup.New(replicasetup.Deps{
		Node: l.Name, Cache: l.Cache, Files: l.Guests, Storages: l.Storages, Tasks: l.Tasks, Processes: l.Processes,
		Peers: l.Peers, Disks: l.DiskOps, Jobs: l.Replication, HA: l.HAFiles.Resources,
		Assessment: l.managerView.Assessment,
	})
}

// admitDisk checks, before a disk is added to a running guest, that no other generation of the cluster uses its
// storage. Each disaster recovery starts a new generation, while nodes of the old one may still run; see package
// recovery. Starting a guest makes the same check. Here the wait is short, because the guest is locked meanwhile.
func (l *adminLayer) admitDisk(ctx context.Context, conf *pveconf.Guest, set storages.Set) error {
	ctx, cancel := context.WithTimeout(ctx, l.Storages.Timeout())
	defer cancel()
	return l.Generation.Admit(ctx, conf, set, nil, func(string, ...any) {})
}

func (l *adminLayer) reissueCertFor(addresses []string) error {
	if !slices.ContainsFunc(addresses, func(a string) bool { return l.Certs.Cert().VerifyHostname(a) != nil }) {
		return nil
	}
	return l.Renewer().Reissue(addresses)
}

func (l *adminLayer) redirectPeer(node string, addresses []string) error {
	l.Directory.Redirect(node, addresses)
	if server := l.Hybrid.Member(); server != nil {
		return server.Redirect(node, etcd.PeerURLs(addresses, etcd.DefaultPeerPort))
	}
	return nil
}

// hasCephClients reports whether a guest that started before the given time may be connected to Ceph. To be safe, every
// such guest counts if the cluster has an RBD storage.
func (l *adminLayer) hasCephClients(before time.Time) bool {
	all, err := storecache.Decode(l.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	if err == nil && len(storages.OnRBD(all.Value)) == 0 {
		return false
	}
	for _, p := range l.Processes.List() {
		if p.Info().Started.Before(before) {
			return true
		}
	}
	return false
}
