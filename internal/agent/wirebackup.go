package agent

import (
	"context"
	"path/filepath"

	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/backup/backups"
	"sauh.dev/sauh/internal/agent/backup/filerestore"
	"sauh.dev/sauh/internal/agent/backup/references"
	"sauh.dev/sauh/internal/agent/backup/restore"
	"sauh.dev/sauh/internal/agent/backup/vzdump"
	"sauh.dev/sauh/internal/agent/protocol/capture"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	core "sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/vm/qemu"
)

// wireBackups creates the components that back up and restore guests.
func (m *Member) wireBackups(a *Agent) {
	m.BackupEngine = worker.Local{}
	if a.Opts.BackupWorker != nil {
		m.BackupEngine = worker.Process{
			Command: a.Opts.BackupWorker, Cgroup: filepath.Join(a.Opts.Paths.CgroupRoot, "sauh", "backup"),
			Refresh: m.Storages.RefreshPasswords,
		}
	}
	vms := disks.VMCapturer{
		Disks: m.DiskOps, Managed: func(id model.VMID) bool { return m.Resources.States()[id] != "" },
	}
	containers := lxcct.Capturer{Disks: m.containerDisks(), Scratch: m.DiskOps.Scratch(), Idle: vms}
	m.DiskOps.ReleaseContainer = containers.Release
	m.Backups = backups.New(backups.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Storages: m.Storages, Tasks: a.Tasks,
		Engine: m.backupEngine, Lease: m.Liveness, Post: m.Notifications.Post,
		Users: func() (*access.Database, error) { return m.Backend.Access.AccessDB() },
	})
	m.wireFileRestore(a)
	m.BackupRuns = vzdump.New(vzdump.Deps{
		Node: m.Name, Cluster: m.Cluster.Name, Store: m.Store, Quorate: m.Store.Quorate, Files: m.Guests, Tasks: m.Tasks,
		Processes: m.Processes, Hooks: m.Hooks, Starter: m.Starter, Storages: m.Storages, Catalog: m.Backups,
		Engine:      m.BackupEngine,
		Disks:       m.DiskOps,
		Capturers:   map[model.GuestKind]capture.Capturer{model.VM: vms, model.CT: containers},
		Arbiters:    m.Arbiters,
		ClusterDump: a.Recovery.ClusterDump,
		Restarts:    filepath.Join(a.Opts.Paths.Run, "backup-restarts"), Log: m.Log, HAStatus: m.haStatusForBackups,
		NodeDefaults: func() core.NodeDefaults { return m.BackupJobs.NodeDefaults() },
		References:   func(id model.VMID) ([]byte, error) { return m.References.Record(id) },
		UsesSendmail: m.Notifications.UsesSendmail,
		Notify: func(ctx context.Context, o core.Options, upid string, outcomes []core.Outcome, err error) {
			m.BackupJobs.Notify(ctx, o, upid, outcomes, err)
		},
	})
	m.BackupJobs = backupjobs.New(backupjobs.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Quorate: m.Store.Quorate, Online: m.Liveness.Online,
		Task: a.Tasks.Task, Start: m.BackupRuns.Run, Resolve: m.Backups.Resolve, Engine: m.BackupEngine,
		Post: m.Notifications.Post, Users: func() (*access.Database, error) { return m.Backend.Access.AccessDB() },
		DefaultsFile: a.Opts.Paths.VZDump,
	})
	m.References = references.New(references.Deps{
		Cluster: m.Cluster.UUID, Cache: m.Cache, AwaitCache: m.Tasks.AwaitCache, Users: m.Accounts.AccessDB,
		Networks: m.SDN, Forwards: m.GuestNetworks, Jobs: m.BackupJobs, Rules: m.HAFiles.Rules,
		AddHAResource: m.HAFiles.Resources.HAAdd,
		SetUpReplication: func(ctx context.Context, r api.ReplicationSetup) (api.NewReplication, error) {
			return m.ReplicaSetup.SetUpReplication(ctx, r)
		},
	})
	m.Restores = restore.New(restore.Deps{
		Recoverable: m.Recoverable, References: m.References,
		Node: m.Name, Dir: filepath.Join(a.Opts.Paths.State, "restores"), Log: m.Log, Store: m.Store,
		Quorate: m.Store.Quorate, Files: m.Guests, Tasks: m.Tasks, Storages: m.Storages, Volumes: m.Volumes,
		Processes: m.Processes, Resources: m.Resources, Creator: m.Creator, Starter: m.Starter, Disks: m.DiskOps,
		Catalog: m.Backups, Engine: m.BackupEngine, Arbiters: m.Arbiters, AddHAResource: m.HAFiles.Resources.HAAdd,
		Forget: m.Metrics.Forget, Quotas: m.Quotas,
	})
}

func (m *Member) wireFileRestore(a *Agent) {
	browse := worker.Local{}.Browse
	if process, ok := m.BackupEngine.(worker.Process); ok {
		browse = process.Browse
	}
	m.BackupFiles = filerestore.New(filerestore.Deps{
		Resolve: m.Backups.Resolve, Browse: browse, Cache: filepath.Join(a.Opts.Paths.State, "file-restore"),
		HasKVM: func() bool {
			accel, _, err := a.Host.QEMU()
			return err == nil && accel.Name == qemu.KVM
		},
	})
}

func (m *Member) backupEngine() backup.Engine { return m.BackupEngine }

func (m *Member) haStatusForBackups(id model.VMID) vzdump.HAStatus {
	requested, managed := m.Resources.States()[id]
	if !managed || !m.Worker.Armed() {
		return vzdump.HAStatus{}
	}
	state := m.Worker.View().Statuses[id].State
	return vzdump.HAStatus{
		Managed: true, Leaving: requested != pveconf.HAStarted || state == ha.StatusMigrate || state == ha.StatusRelocate,
	}
}
