package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"os"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/admin/configfiles"
	"sauh.dev/sauh/internal/agent/admin/launch"
	"sauh.dev/sauh/internal/agent/admin/nodedisks"
	"sauh.dev/sauh/internal/agent/admin/nodenetwork"
	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/admin/readdress"
	"sauh.dev/sauh/internal/agent/admin/replicasetup"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/ha/verdict"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/runtime/addresses"
	"sauh.dev/sauh/internal/agent/runtime/hardware"
	"sauh.dev/sauh/internal/agent/runtime/inventory"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/directory"
	"sauh.dev/sauh/internal/api/openid"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/remote"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// guests implements api.Guests.
type guests struct {
	*inventory.Inventory
	*provision.Provisioner
	*migration.Source
}

// backend assigns a component to each role of the API.
func (m *Member) backend(a *Agent, timings lease.Params) server.Backend {
	files, view := m.HAFiles, haadmin.ManagerView{Node: m.Name, Params: hacontrol.Params(timings), View: m.Manager.View}
	nodes := haadmin.NewNodes(haadmin.NodesDeps{
		Store: m.Store, Roster: m.Roster, End: m.Shutdown.ShutdownNode, Drain: m.Shutdown.DrainNode,
		RackChanged: m.Ceph.RackChanged,
	})
	m.ContainerVolumes = lxcct.NewVolumes(lxcct.VolumesDeps{
		Containers: m.Containers, Storages: m.Storages, Tasks: m.Tasks, Ended: m.Ctx.Done(),
		Editor: state.GuestEditor{Node: m.Name, Store: m.Store}, WithDisks: m.Starter.WithDisks,
	})
	system := nodesystem.New(nodesystem.Deps{
		Node: m.Name, Paths: a.Opts.Paths, Tasks: a.Tasks, Post: m.Notifications.Post,
	})
	drain := maintenance.NewDrain(maintenance.DrainDeps{
		Node: m.Name, Roster: m.Roster, Liveness: m.Liveness, Locks: m.Tasks.Locks, Queue: m.Queue,
		Processes: m.Processes, Migrations: m.MigrationSource, Tasks: a.Tasks, Assessment: view.Assessment,
		Managed: m.Worker.Resources, Maintain: nodes.Maintenance, Interrupt: m.Tasks.Interrupt,
	})
	m.wireUpdates(a, system, drain, nodes, view.Assessment)
	m.ReplicaSetup = replicasetup.New(replicasetup.Deps{
		Node: m.Name, Cache: m.Cache, Files: m.Guests, Storages: m.Storages, Tasks: m.Tasks, Processes: m.Processes,
		Peers: m.Peers, Disks: m.DiskOps, Jobs: m.Replication, HA: files.Resources, Picture: view.Assessment,
	})
	return server.Backend{
		Cluster:       a,
		Recovery:      a.Recovery,
		AwaitWrites:   m.Tasks.AwaitCache,
		Tasks:         a.Tasks,
		Peers:         m.Peers,
		ReadOnly:      func() error { return cmp.Or(m.Membership.Writable(), m.Membership.AwaitsUpgrade()) },
		Events:        m.Events,
		Access:        m.Accounts,
		Directory:     directory.Client{},
		RealmSync:     m.RealmSync,
		Quotas:        m.Quotas,
		OpenID:        openid.New(),
		Login:         func(user string) (api.Terminal, error) { return sys.Login(user) },
		HostSettings:  hostinfo.Settings{Paths: a.Opts.Paths, Own: m.CustomCert},
		NodeConfig:    m.nodeConfig(),
		System:        system,
		NodeDisks:     nodedisks.New(nodedisks.Deps{Node: m.Name, Tasks: a.Tasks, Storages: m.Storages}),
		Network:       m.Network,
		SDN:           m.SDN,
		Networks:      m.SDN,
		Leases:        m.GuestNetworks,
		Forwards:      m.GuestNetworks,
		NodeAddresses: m.Readdress,
		Hardware:      hardware.New(hardware.Deps{Root: os.DirFS("/"), Nodes: m.Roster.Nodes, QEMU: a.Host.AwaitQEMU}),
		TaskRunner:    a.Tasks,
		Measurements:  m.Metrics,
		Doctor:        &checkup{Check: func(ctx context.Context) core.Node { return m.examine(ctx, a, m.Storages, m.Peers) }},

		Guests:     guests{m.Inventory, m.Provisioner, m.MigrationSource},
		Power:      m.Power,
		Locks:      m.Tasks.Locks,
		Preflight:  m.MigrationSource,
		Import:     m.Importer,
		BackupRuns: m.BackupRuns,
		Restores:   m.Restores,
		References: m.References,
		Edits:      m.Editor,
		Snapshots:  m.Disks,
		Disks:      m.Disks,
		Features:   m.Disks,
		Reattach:   m.Disks,
		Addresses: addresses.NewBook(addresses.BookDeps{
			Guests: m.Guests.List, Ask: m.Addresses.AskNode(m.Peers, m.Liveness.Online),
		}),
		Firewalls: configfiles.Firewalls{Service: m.ConfigFiles}, FirewallLog: m.FirewallLog,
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

		ContainerVolumes:  m.ContainerVolumes,
		ReplicationSetups: m.ReplicaSetup,

		Containers:    m.Containers,
		Storages:      m.Storages,
		Appliances:    m.Storages,
		Images:        m.Images,
		ImageSources:  m.Images,
		Launcher:      m.newLaunch(view),
		BackupCatalog: m.Backups,
		BackupFiles:   m.BackupFiles,
		Files: storages.NewFiles(storages.FilesDeps{
			Storages: m.Storages, Tasks: a.Tasks, Peers: m.Peers, CopyAttached: m.Disks.CopyAttached,
		}),
		Ceph:         m.Ceph,
		CephNode:     m.Ceph,
		Replications: m.Replication,
		Failovers:    m.Failovers,
		Removal:      m.Removal,
		Certificates: m.Renewer(),

		ClusterAddress: m.ClusterAddress,
		ACME:           m.ACME,

		HA: haadmin.View{ResourceService: files.Resources, Status: haadmin.NewStatus(haadmin.StatusDeps{
			ManagerView: view, Cache: m.Cache, Roster: m.Roster, Liveness: m.Liveness, Quorate: m.Store.Quorate,
			Heartbeats: m.Heartbeats, Configured: files.Resources, Methods: files.Fencing.MethodsOf,
			Verdicts: verdict.New(verdict.Deps{
				Node: m.Name, Store: m.Store, Cache: m.Cache, Liveness: m.Liveness, Params: view.Params, View: view.View,
			}),
		})},
		Notifications: m.Notifications,
		BackupJobs:    m.BackupJobs,

		Rules:   files.Rules,
		Fencing: files.Fencing,
		Alarms:  m.Heartbeats,
		Nodes:   nodes,
		Services: haadmin.NewServices(haadmin.ServicesDeps{
			Resources: m.Resources, Store: m.Store, Roster: m.Roster, ManagerView: view,
			CheckRelocation: m.MigrationSource.CheckRelocation,
		}),
		Options: haadmin.NewOptions(haadmin.OptionsDeps{
			Store: m.Store, Cache: m.Cache, Roster: m.Roster, CheckMigrationNetwork: m.migrationNetwork().Check,
		}),
		Drainer: drain,
		Updates: m.Updates,
	}
}

func (m *Member) newLaunch(view haadmin.ManagerView) *launch.Service {
	return launch.New(launch.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Files: m.Guests, Tasks: m.Tasks,
		Processes: m.Processes, Storages: m.Storages, Images: m.Images, Provisioner: m.Provisioner, Disks: m.DiskOps,
		GuestNetworks: m.GuestNetworks, NextID: m.Inventory.NextID, Picture: view.Assessment,
		Neighbors: network.Neighbors, SSHPort: 22, Replication: m.ReplicaSetup,
	})
}

func (m *Member) nodeNetwork(a *Agent, timings lease.Params) *nodenetwork.Service {
	return nodenetwork.New(nodenetwork.Deps{
		Node: m.Name, Paths: a.Opts.Paths, Tasks: a.Tasks, Lease: timings, Nodes: m.Roster.Nodes, Online: m.Liveness.Online,
		Storages: m.Health.ConfirmStorages, Addresses: m.Readdress,
		CheckBridges:   func(removed []string) error { return m.Recoverable.CheckBridges(m.Name, removed) },
		PublishBridges: func(ctx context.Context) error { return m.Bridges.Flush(ctx) },
		LeaseRemaining: func(ctx context.Context) (time.Duration, error) {
			st, err := guard.New(a.Opts.Paths.GuardSocket()).Status(ctx)
			if err != nil || !st.Leased {
				return 0, err
			}
			return time.Duration(st.LeftMS-st.SpreadMS) * time.Millisecond, nil
		},
		HAGuests: func() (local, all int) {
			states := m.Resources.States()
			for _, id := range m.Guests.Of(m.Name) {
				if state, ok := states[id]; ok && state != pveconf.HAIgnored {
					local++
				}
			}
			return max(local, len(m.Liveness.Guarded())), len(states)
		},
	})
}

// registerPeers assigns a component to each request that other nodes send.
func (m *Member) registerPeers() {
	peer.Handle(m.Peers, peer.JoinPath, func(ctx context.Context, _ string, r membership.JoinRequest) (membership.JoinReply, error) {
		return m.Membership.Admit(ctx, r, time.Now())
	})
	peer.Handle(m.Peers, peer.MembershipPath, func(ctx context.Context, _ string, q voting.MembershipQuery) (voting.MembershipStatus, error) {
		return voting.CheckMembership(ctx, m.Store, m.Cluster.UUID, q)
	})
	if m.Hybrid != nil {
		m.Peers.HandleMember(remote.Path, m.Hybrid.Serve)
	}
	peer.Handle(m.Peers, peer.GenerationPath, m.Generation.ServeStatus)
	peer.Handle(m.Peers, "peer/"+clockPath, func(context.Context, string, struct{}) (int64, error) { return time.Now().UnixNano(), nil })
	peer.Handle(m.Peers, "peer/migrate/history", m.Metrics.ReceiveHistory)
	peer.Handle(m.Peers, "peer/guests", func(ctx context.Context, _ string, _ struct{}) ([]model.Guest, error) {
		return m.Inventory.ListLocal(ctx)
	})
	peer.Handle(m.Peers, "peer/"+failover.ReleasePath, m.Failovers.Release)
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

// errRestart makes [Run] start the agent again in the same process.
var errRestart = errors.New("restarting")

func (m *Member) newReaddress(a *Agent) *readdress.Service {
	return readdress.New(readdress.Deps{
		Node: m.Name, Paths: a.Opts.Paths, Log: m.Log, Store: m.Store, Cache: m.Cache, Online: m.Liveness.Online,
		Tasks: a.Tasks.ListTasks, Certify: m.certify, Redirect: m.redirect, CephClients: m.hasCephClients,
		Restart: func() { a.fail(errRestart) },
	})
}

func (m *Member) certify(addresses []string) error {
	if !slices.ContainsFunc(addresses, func(a string) bool { return m.Certs.Cert().VerifyHostname(a) != nil }) {
		return nil
	}
	return m.Renewer().Reissue(addresses)
}

func (m *Member) redirect(node string, addresses []string) error {
	m.Directory.Redirect(node, addresses)
	if server := m.Hybrid.Member(); server != nil {
		return server.Redirect(node, etcd.PeerURLs(addresses, etcd.DefaultPeerPort))
	}
	return nil
}

// hasCephClients errs on the safe side: any guest counts if the cluster has an RBD storage.
func (m *Member) hasCephClients(before time.Time) bool {
	all, err := storecache.Decode(m.Cache.Snapshot(), state.StorageCfgKey, pveconf.ParseStorages)
	if err == nil && len(storages.OnRBD(all.Value)) == 0 {
		return false
	}
	for _, p := range m.Processes.List() {
		if p.Info().Started.Before(before) {
			return true
		}
	}
	return false
}
