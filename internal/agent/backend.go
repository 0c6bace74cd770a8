package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"os"
	"time"

	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/admin/launch"
	"sauh.dev/sauh/internal/agent/admin/nodedisks"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/agent/runtime/hardware"
	"sauh.dev/sauh/internal/agent/runtime/inventory"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/directory"
	"sauh.dev/sauh/internal/api/openid"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store/remote"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// guests implements api.Guests.
type guests struct {
	*inventory.Inventory
	*provision.Provisioner
	*migration.Source
}

// backend assigns a component to each role, that is, to each interface that the API's handlers call. Components that
// only the API uses are created here.
func (m *Member) backend(a *Agent) server.Backend {
	return server.Backend{
		Cluster:  a,
		Recovery: a.Recovery,
		Tasks:    a.Tasks,
		Doctor: &examiner{Check: func(ctx context.Context) core.Node {
			return m.examine(ctx, a, m.Storages, m.Peers)
		}},
		ReadOnly:    func() error { return cmp.Or(m.Membership.Writable(), m.Membership.AwaitsUpgrade()) },
		AwaitWrites: m.Tasks.AwaitCache,

		AccessRoles:  m.accessRoles(),
		NodeRoles:    m.nodeRoles(a),
		NetworkRoles: m.networkRoles(),
		RuntimeRoles: m.runtimeRoles(),
		GuestRoles:   m.guestRoles(a),
		StorageRoles: m.storageRoles(a),
		BackupRoles:  m.backupRoles(),
		HARoles:      m.haRoles(),
		ClusterRoles: m.clusterRoles(),
	}
}

func (m *Member) accessRoles() server.AccessRoles {
	return server.AccessRoles{
		Access:    m.Accounts,
		Directory: directory.Client{},
		RealmSync: m.RealmSync,
		Quotas:    m.Quotas,
		OpenID:    openid.New(),
	}
}

func (m *Member) nodeRoles(a *Agent) server.NodeRoles {
	return server.NodeRoles{
		HostSettings:  hostinfo.Settings{Paths: a.Opts.Paths, Own: m.CustomCert},
		NodeConfig:    m.nodeConfig(),
		System:        m.system,
		NodeDisks:     nodedisks.New(nodedisks.Deps{Node: m.Name, Tasks: a.Tasks, Storages: m.Storages}),
		Network:       m.Network,
		NodeAddresses: m.Readdress,
		Hardware:      hardware.New(hardware.Deps{Root: os.DirFS("/"), Nodes: m.Roster.Nodes, QEMU: a.Host.AwaitQEMU}),
		Certificates:  m.Renewer(),
		Login:         func(user string) (api.Terminal, error) { return sys.Login(user) },
	}
}

func (m *Member) networkRoles() server.NetworkRoles {
	return server.NetworkRoles{
		SDN:         m.SDN,
		Networks:    m.SDN,
		Leases:      m.GuestNetworks,
		Forwards:    m.GuestNetworks,
		Firewalls:   configfiles.Firewalls{Service: m.ConfigFiles},
		FirewallLog: m.FirewallLog,
	}
}

func (m *Member) runtimeRoles() server.RuntimeRoles {
	return server.RuntimeRoles{
		Addresses: addresses.NewBook(addresses.BookDeps{
			Guests: m.Guests.List, Ask: m.Addresses.AskNode(m.Peers, m.Liveness.Online),
		}),
		Monitor: qemuvm.NewMonitors(qemuvm.MonitorsDeps{
			Files: m.Guests, Processes: m.Processes, Locks: m.Tasks.Locks, Runtime: m.Runtime, Storages: m.Storages,
		}),
		SPICE: qemuvm.NewSPICE(qemuvm.SPICEDeps{
			Node: m.Name, APIPort: peer.APIPort, Files: m.Guests, Roster: m.Roster, Processes: m.Processes,
			Certificate: func() tls.Certificate { return m.Certs.TLSCertificate() },
		}),
		CloudInit: qemuvm.NewCloudInits(qemuvm.CloudInitsDeps{
			Files: m.Guests, Processes: m.Processes, Networks: m.GuestNetworks,
		}),
		Agent: qemuvm.NewGuestAgents(qemuvm.GuestAgentsDeps{
			Files: m.Guests, Processes: m.Processes, LeaveStopped: m.Power.LeaveStopped, Log: m.Log,
			BeginTrim: m.Synchronous.BeginTrim,
		}),
		Containers:       m.Containers,
		ContainerVolumes: m.ContainerVolumes,
	}
}

func (m *Member) guestRoles(a *Agent) server.GuestRoles {
	return server.GuestRoles{
		Guests:     guests{m.Inventory, m.Provisioner, m.MigrationSource},
		Power:      m.Power,
		Locks:      m.Tasks.Locks,
		Preflight:  m.MigrationSource,
		Import:     m.Importer,
		References: m.References,
		Edits:      m.Editor,
		Snapshots:  m.Disks,
		Disks:      m.Disks,
		Features:   m.Disks,
		Reattach:   m.Disks,
		TaskRunner: a.Tasks,
		Launcher: launch.New(launch.Deps{
			Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Files: m.Guests, Tasks: m.Tasks,
			Processes: m.Processes, Storages: m.Storages, Images: m.Images, Provisioner: m.Provisioner,
			Disks:         m.DiskOps,
			GuestNetworks: m.GuestNetworks, NextID: m.Inventory.NextID, Assessment: m.managerView.Assessment,
			Neighbors: network.Neighbors, SSHPort: 22, Replication: m.ReplicaSetup,
		}),
	}
}

func (m *Member) storageRoles(a *Agent) server.StorageRoles {
	return server.StorageRoles{
		Storages: m.Storages,
		Files: storages.NewFiles(storages.FilesDeps{
			Storages: m.Storages, Tasks: a.Tasks, Peers: m.Peers, CopyAttached: m.Disks.CopyAttached,
		}),
		Appliances:        m.Storages,
		Images:            m.Images,
		ImageSources:      m.Images,
		Replications:      m.Replication,
		ReplicationSetups: m.ReplicaSetup,
		Ceph:              m.Ceph,
		CephNode:          m.Ceph,
	}
}

func (m *Member) backupRoles() server.BackupRoles {
	return server.BackupRoles{
		BackupRuns:    m.BackupRuns,
		BackupJobs:    m.BackupJobs,
		BackupCatalog: m.Backups,
		BackupFiles:   m.BackupFiles,
		Restores:      m.Restores,
	}
}

func (m *Member) haRoles() server.HARoles {
	files, view := m.HAFiles, m.managerView
	return server.HARoles{
		HA: haadmin.View{ResourceService: files.Resources, Status: haadmin.NewStatus(haadmin.StatusDeps{
			ManagerView: view, Cache: m.Cache, Roster: m.Roster, Liveness: m.Liveness, Quorate: m.Store.Quorate,
			Heartbeats: m.Heartbeats, Configured: files.Resources, Methods: files.Fencing.MethodsOf,
			Verdicts: verdict.New(verdict.Deps{
				Node: m.Name, Store: m.Store, Cache: m.Cache, Liveness: m.Liveness, Params: view.Params,
				View: view.View,
			}),
		})},
		Services: haadmin.NewServices(haadmin.ServicesDeps{
			Resources: m.Resources, Store: m.Store, Roster: m.Roster, ManagerView: view,
			CheckRelocation: m.MigrationSource.CheckRelocation,
		}),
		Rules:     files.Rules,
		Fencing:   files.Fencing,
		Alarms:    m.Heartbeats,
		Nodes:     m.haNodes,
		Drainer:   m.drain,
		Failovers: m.Failovers,
	}
}

func (m *Member) clusterRoles() server.ClusterRoles {
	return server.ClusterRoles{
		Options: haadmin.NewOptions(haadmin.OptionsDeps{
			Store: m.Store, Cache: m.Cache, Roster: m.Roster, CheckMigrationNetwork: m.migrationNetwork().Check,
		}),
		Peers:          m.Peers,
		Events:         m.Events,
		Audit:          m.Audit,
		TaskCopies:     m.TaskCopies,
		Measurements:   m.Metrics,
		Notifications:  m.Notifications,
		ClusterAddress: m.ClusterAddress,
		ACME:           m.ACME,
		Updates:        m.Updates,
		Removal:        m.Removal,
	}
}

// registerPeers assigns a component to each request that other nodes send.
func (m *Member) registerPeers() {
	m.Peers.Handle(peer.JoinPath, func(
		ctx context.Context, _ string, r membership.JoinRequest,
	) (membership.JoinReply, error) {
		return m.Membership.Admit(ctx, r, time.Now())
	})
	m.Peers.Handle(peer.MembershipPath, func(
		ctx context.Context, _ string, q voting.MembershipQuery,
	) (voting.MembershipStatus, error) {
		return voting.CheckMembership(ctx, m.Store, m.Cluster.UUID, q)
	})
	if m.Hybrid != nil {
		m.Peers.HandleMember(remote.Path, m.Hybrid.Serve)
	}
	m.Peers.Handle(peer.GenerationPath, m.Generation.ServeStatus)
	m.Peers.Handle("peer/"+clockPath, func(context.Context, string, struct{}) (int64, error) {
		return time.Now().UnixNano(), nil
	})
	m.Peers.Handle("peer/migrate/history", m.Metrics.ReceiveHistory)
	m.Peers.Handle("peer/guests", func(ctx context.Context, _ string, _ struct{}) ([]model.Guest, error) {
		return m.Inventory.ListLocal(ctx)
	})
	m.Peers.Handle("peer/"+failover.ReleasePath, m.Failovers.Release)
	m.MigrationTarget.Register(m.Peers)
	m.migrationNetwork().Register(m.Peers)
	m.Addresses.Register(m.Peers)
	m.Replicas.Register(m.Peers)
	m.Replication.Register(m.Peers)
	m.Synchronous.Register(m.Peers)
	m.ConfigFiles.Register(m.Peers)
	m.Storages.Register(m.Peers)
	m.ACME.Register(m.Peers)
}
