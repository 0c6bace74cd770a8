package agent

import (
	"context"
	"net"
	"net/netip"
	"path/filepath"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/audittrail"
	"sauh.dev/sauh/internal/agent/cluster/clusteraddress"
	"sauh.dev/sauh/internal/agent/cluster/guestnet"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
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
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/events"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/node/liveness"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/arbiter"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/directory"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
)

// Wire creates all components on an open store (the cluster's etcd). Nothing runs yet.
//
// Each step is a method of the layer whose components it creates, and reaches that layer and the lower ones through its
// receiver. A step that also needs a higher layer receives the Member as the parameter up. The steps alternate between
// layers, because a lower component often calls a higher one through an interface. For example, lifecycle.Starter needs
// synchronous replication and recovery.Watcher, which both need the process table of the starter's own layer.
//
// A step may copy only components that earlier steps have created. It must reach a later one through a closure or a
// method of a layer, which must not be called before Wire returns. For example, the storage service asks Ceph to admit
// a new storage, locking a guest suspends synchronous replication, a rollback starts its guest, and starting a guest
// after a failover turns its replicas into disks.
func (m *Member) Wire(a *Agent, st membership.Store, timings lease.Params) {
	m.Store, m.CustomCert = st, m.loadCustomCertificate(a.Opts.Paths)

	// The store and the cluster state.
	m.nodeLayer.wireNode(a, timings)
	m.clusterLayer.wireAudit(a)
	m.clusterLayer.wireState(m, a, timings)
	m.Arbiters = new(arbiter.Guests)
	m.guestLayer.wireLocks(m, a)
	m.guestLayer.wireMembership()
	m.clusterLayer.wireVoting(timings)
	m.clusterLayer.wireImages(a)
	m.adminLayer.wireReaddress(a)

	// The start path of a guest.
	m.guestLayer.wireHooks(a)
	m.clusterLayer.wireGuestNetworks(m, a)
	containers, runtimes := m.runtimeLayer.wireRuntimes(m, a)
	m.guestLayer.wireProcesses(m, a, runtimes[1:])
	m.transferLayer.wireSyncReplication(a, timings)
	m.runtimeLayer.wireContainers(m, containers)
	m.runtimeLayer.wireThaws()
	m.protocolLayer.wireDiskOps(m, a)
	m.adminLayer.wireGeneration(a, timings)
	m.guestLayer.wireStarter(m, a, timings, runtimes)

	// Listing, changing and migrating guests.
	m.runtimeLayer.wireInventory(m, a)
	m.History = history.Open(a.Opts.Paths.Histories(), m.Log)
	m.runtimeLayer.wireMetrics(m, a)
	m.runtimeLayer.wireGuestChanges(m, a)
	m.transferLayer.wireReplication(a)
	m.transferLayer.wireMigration(m, a)

	// High availability.
	m.haLayer.wireFencing(timings)
	m.haLayer.wireNodeStatus(m, a, timings)
	m.adminLayer.wireNodeNetwork(a, timings)
	m.haLayer.wireHAControl(a, timings)
	m.guestLayer.wirePower(m, a)
	m.haLayer.wireShutdown(a)
	m.haLayer.wireHAFiles()

	// Configuration, access and backups.
	m.clusterLayer.wireSDN(a)
	m.runtimeLayer.wireProvisioner(m)
	m.transferLayer.wireDiskAdmin()
	m.adminLayer.wireConfiguration(a, timings)
	m.adminLayer.wireNotifications(m)
	m.clusterLayer.wireAccess(m, a)
	m.clusterLayer.wireClusterAddress(m, a, timings)
	m.adminLayer.wireACME(a)
	m.haLayer.wireDiskFaults(m)
	m.backupLayer.wireBackups(m, a)
	m.backupLayer.wireRestores(m, a)
	m.adminLayer.wireRemoval(a, timings)
	m.registerPeers()

	// Maintenance.
	m.haLayer.wireHANodes(m, timings)
	m.runtimeLayer.wireContainerVolumes()
	m.adminLayer.wireSystem(a)
	m.haLayer.wireDrain(a)
	m.adminLayer.wireUpdates(a)
	m.adminLayer.wireReplicaSetup()

	m.Backend = m.backend(a)
	m.Handler = server.New(m.Backend, server.Options{Logger: m.Log})
}

// wireNode creates the store cache, the journals that follow it, and the lease.
func (l *nodeLayer) wireNode(a *Agent, timings lease.Params) {
	l.Journal, l.Events = configfs.NewJournal(time.Now()), events.New(l.Ctx.Done())
	l.Cache = storecache.New(l.Store, l.Log, func(batch []store.Event) {
		l.Liveness.Observe(batch)
		l.Journal.Observe(time.Now(), batch)
		l.Events.Observe(time.Now(), batch)
	})
	l.Liveness = liveness.New(liveness.Config{
		Node: l.Name, BootID: a.BootID, Params: timings, Store: l.leaseStore(),
		Guard: guard.New(a.Opts.Paths.GuardSocket()).ForProfile(l.Cluster.HAProfile),
		Clock: sys.BootTime, FirstEpoch: l.firstEpoch, Changed: l.leaseChanged, Log: l.Log,
	})
}

func (l *nodeLayer) datacenter() pveconf.Datacenter { return state.DatacenterIn(l.Cache.Snapshot()) }

func (l *nodeLayer) nodeConfig() hostinfo.Config {
	return hostinfo.Config{Node: l.Name, Store: l.Store, Cache: l.Cache}
}

func (l *protocolLayer) wireDiskOps(up *Member, a *Agent) {
	files := state.GuestEditor{Node: l.Name, Store: l.Store}
	l.DiskOps = &disks.Service{
		Files: files, Storage: up.Storages.Driver, UserOf: up.Storages.UserOf, Shared: up.Storages.Shared,
		ScratchDir: a.Opts.Paths.Scratch(), Hold: up.Storages.Hold, Containers: up.containerDisks(),
		Now: time.Now, NewUUID: func() string { return uuid.New().String() }, NewMAC: func() string {
			return state.RandomMAC(l.datacenter())
		},
		Arbiters: l.Arbiters, Synchronous: up.Synchronous, Quotas: up.Quotas,
		Unresponsive: func(ctx context.Context, names []string) []string { return up.Health.Unresponsive(ctx, names) },
		Guests: qemuvm.NewDiskGuests(qemuvm.DiskGuestsDeps{
			Files: files, Storages: up.Storages, Processes: up.Processes, Protector: up.Protector, Thaws: up.Thaws,
			StartGuest: func(ctx context.Context, id model.VMID, from *pveconf.SavedMemory, logf disks.Logf) error {
				return up.Starter.Start(ctx, lifecycle.Request{ID: id, From: from, Log: logf})
			},
		}),
	}
}

// wireAudit puts the audit trail between the store and all later components. The lease, which is wired earlier, keeps
// writing to the store itself.
func (l *clusterLayer) wireAudit(a *Agent) {
	l.Audit = audittrail.New(audittrail.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Limit: audittrail.LimitFor(a.Cfg.StoreQuotaMiB),
		Users: func() (*access.Database, error) { return l.Accounts.AccessDB() },
	})
	l.Store = auditedStore{l.Store, l.Audit}
	l.TaskCopies = tasklog.NewCopies(
		tasklog.Deps{Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks},
		l.Liveness.Online, a.Cfg.StoreQuotaMiB)
}

type auditedStore struct {
	membership.Store
	trail *audittrail.Trail
}

func (s auditedStore) Txn(ctx context.Context, t store.Txn) (int64, error) {
	return s.trail.Txn(ctx, t)
}

// wireState creates the member list, the peer client, the storages, snippets, quotas and sessions.
func (l *clusterLayer) wireState(up *Member, a *Agent, timings lease.Params) {
	l.Roster, l.Guests = state.Roster{Cache: l.Cache}, state.Guests{Node: l.Name, Cache: l.Cache}
	l.Peers = peer.New(peer.Deps{Node: l.Name, Log: l.Log, Cache: l.Cache, Roster: l.Roster, TLS: l.client})
	l.Recoverable = &recoverable.Checker{
		Store: l.Store, Cache: l.Cache,
		Replicable: func(job pveconf.Replication, conf *pveconf.Guest) error {
			return up.Replication.Replicable(job, conf)
		},
	}
	l.Storages = storages.New(storages.Deps{
		Node: l.Name, Store: l.Store, Cache: l.Cache, Files: l.Guests, Quorate: l.Store.Quorate, Tasks: a.Tasks,
		Profile: timings, Mounts: a.Opts.Paths.Mounts(), Seen: filepath.Join(a.Opts.Paths.State, "directories"),
		Caches: filepath.Join(a.Opts.Paths.State, "backup-cache"), Engine: up.backupEngine, Recoverable: l.Recoverable,
		Admit:      func(ctx context.Context, s pveconf.Storage) error { return up.Ceph.AdmitStorage(ctx, s) },
		CopiedFrom: func(id model.VMID, volid string) string { return l.Snippets.Source(id, volid) },
		Deleted:    func(ctx context.Context, volid string) error { return up.Synchronous.Forget(ctx, volid) },
	})
	l.Snippets = snippets.New(snippets.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Storages: l.Storages, Quorate: l.Store.Quorate,
	})
	l.Quotas = quotas.New(quotas.Deps{Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Storages: l.Storages})
	l.Sessions = accounts.NewSessions(accounts.SessionsDeps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Shadow: &accounts.Shadow{Path: accounts.ShadowFile},
		File: a.Opts.Paths.Logouts(),
	})
}

func (l *clusterLayer) wireVoting(timings lease.Params) {
	if l.Hybrid != nil {
		l.Voting = voting.New(voting.Deps{
			Node: l.Name, Log: l.Log, Store: l.Hybrid, Cache: l.Cache, Online: l.Liveness.Online,
			Every: 2 * timings.Renew, ReplaceAfter: voting.ReplaceLeases * timings.Lease,
		})
	}
}

func (l *clusterLayer) wireImages(a *Agent) {
	l.Images = images.New(images.Deps{
		Node: l.Name, Dir: filepath.Join(a.Opts.Paths.State, "catalog"), Builtin: a.Opts.ImageSources,
		Store: l.Store, Cache: l.Cache, Tasks: a.Tasks, Storages: l.Storages, Build: images.BuildDebian,
		Files: storages.NewFiles(storages.FilesDeps{Storages: l.Storages, Tasks: a.Tasks}),
	})
}

// wireGuestNetworks creates the firewalls and the guest networks.
func (l *clusterLayer) wireGuestNetworks(up *Member, a *Agent) {
	l.Filter = nicfilter.New(nicfilter.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Set: new(network.Filter).Set,
	})
	l.NodeFilter = nicfilter.NewNodeFilter(nicfilter.NodeDeps{
		Node: l.Name, Log: l.Log, Cache: l.Cache, Networks: network.LocalNetworks, Set: new(network.NodeFilter).Set,
		Moved: up.Readdress.Moved,
	})
	l.GuestNetworks = guestnet.New(guestnet.Deps{
		Node: l.Name, Log: l.Log.With("part", "guest networks"), Store: l.Store, Cache: l.Cache,
		Set:            networkHost(a.Opts.Paths).Set,
		BridgeOf:       network.BridgeOf,
		BoundDir:       filepath.Join(a.Opts.Paths.Run, "bound-guests"),
		PublishBridges: func(ctx context.Context) error { return up.Bridges.Flush(ctx) },
		Running:        func(id model.VMID) bool { return up.Processes.Get(id) != nil },
		Resolve: func(ctx context.Context, host string) ([]netip.Addr, error) {
			return net.DefaultResolver.LookupNetIP(ctx, "ip4", host)
		},
	})
	l.FirewallLog = nicfilter.NewPacketLog(nicfilter.LogDeps{Log: l.Log, Cache: l.Cache, Read: network.ReadPacketLog})
}

// wireSDN creates the component that changes the configuration of guest networks.
func (l *clusterLayer) wireSDN(a *Agent) {
	const path = "interfaces"
	local := hostinfo.Settings{}.Interfaces
	l.Peers.Handle("peer/"+path, func(ctx context.Context, _ string, _ struct{}) ([]api.Interface, error) {
		return local(ctx)
	})
	l.SDN = sdnadmin.New(sdnadmin.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks, Online: l.Liveness.Online,
		Servers: l.GuestNetworks.Servers, Recoverable: l.Recoverable,
		Interfaces: func(ctx context.Context, node string) ([]api.Interface, error) {
			if node == l.Name {
				return local(ctx)
			}
			return l.Peers.Call[[]api.Interface](ctx, node, path, struct{}{})
		},
	})
}

// wireAccess creates the user database and its sync with directories.
func (l *clusterLayer) wireAccess(up *Member, a *Agent) {
	l.Accounts = accounts.New(accounts.Deps{Store: l.usersStore(), Cache: l.Cache, Sessions: l.Sessions})
	a.Tasks.SetIdentities(task.Identities{
		Guest:     func(id model.VMID) model.Identity { return state.IdentityIn(l.Cache.Snapshot(), id) },
		UserSince: l.Accounts.Since,
	})
	l.RealmSync = realmsync.New(realmsync.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Tasks: a.Tasks, Accounts: l.Accounts,
		Directory: directory.Client{}, Post: up.Notifications.Post,
	})
}

func (l *clusterLayer) wireClusterAddress(up *Member, a *Agent, timings lease.Params) {
	l.ClusterAddress = clusteraddress.New(clusteraddress.Deps{
		Node: l.Name, Log: l.Log, Store: l.Store, Cache: l.Cache, Timing: floating.TimingOf(timings),
		Host: clusteraddress.Kernel(), Clock: sys.BootTime, Renewed: l.Liveness.LastSent, Online: l.Liveness.Online,
		MgmtIsolated: func() bool { return up.Heartbeats.OnlyClusterNetwork(timings.SuspectAfter()) },
		Serve:        func(addr netip.Addr) (func(), error) { return up.serveClusterAddress(addr, a.httpServer()) },
	})
}

// usersStore returns the store for components that change users or pools. It adds session revocations and quota checks
// to their transactions.
func (l *clusterLayer) usersStore() store.Store {
	return l.Sessions.WithRevocations(l.Quotas.MembersStore())
}

func (l *clusterLayer) replicaReceiver() snapsync.Receiver {
	return snapsync.Receiver{Storages: l.Storages.ReplicaStorages}
}

// prepareNICs installs a guest's firewall rules and addresses. Filter.Ready also brings the store cache up to date, so
// it comes first.
func (l *clusterLayer) prepareNICs(ctx context.Context, id model.VMID) error {
	if err := l.Filter.Ready(ctx, id); err != nil {
		return err
	}
	return l.GuestNetworks.Ready(ctx, id)
}

// isDelegated evaluates access.Config.Delegated on the current state of the store. After an error, it returns true,
// which is the more restrictive result.
func (l *clusterLayer) isDelegated(ctx context.Context, id model.VMID) bool {
	if state.AwaitCached(ctx, l.Store, l.Cache, state.UserCfgKey) != nil {
		return true
	}
	users, err := l.Accounts.AccessDB()
	return err != nil || users.Delegated(id)
}

func networkHost(p nodeconfig.Paths) *vnet.Host {
	return &vnet.Host{Dir: p.NetworkRun(), Cgroup: sys.Cgroup(filepath.Join(p.CgroupRoot, "sauh", "dnsmasq"))}
}
