package agent

import (
	"context"
	"net/netip"

	"sauh.dev/sauh/internal/agent/admin/acme"
	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/admin/update"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/clusteraddress"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/directory"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/floating"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// usersStore is the store for components that change users or pools.
func (m *Member) usersStore() store.Store { return m.Sessions.Guard(m.Quotas.MembersStore()) }

// wireAccess creates the users' database and its sync with directories.
func (m *Member) wireAccess(a *Agent) {
	m.Accounts = accounts.New(accounts.Deps{Store: m.usersStore(), Cache: m.Cache, Sessions: m.Sessions})
	a.Tasks.SetIdentities(task.Identities{
		Guest:     func(id model.VMID) model.Identity { return state.IdentityIn(m.Cache.Snapshot(), id) },
		UserSince: m.Accounts.Since,
	})
	m.RealmSync = realmsync.New(realmsync.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Tasks: a.Tasks, Accounts: m.Accounts,
		Directory: directory.Client{}, Post: m.Notifications.Post,
	})
}

// wireClusterAddress creates the address that moves between the nodes, and the ACME client.
func (m *Member) wireClusterAddress(a *Agent, timings lease.Params) {
	m.ClusterAddress = clusteraddress.New(clusteraddress.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Timing: floating.TimingOf(timings),
		Host: clusteraddress.Kernel(), Clock: sys.BootTime, Renewed: m.Liveness.LastSent, Online: m.Liveness.Online,
		MgmtIsolated: func() bool { return m.Heartbeats.OnlyClusterNetwork(timings.SuspectAfter()) },
		Serve:        func(addr netip.Addr) (func(), error) { return m.serveClusterAddress(addr, a.httpServer()) },
	})
	m.ACME = acme.New(acme.Deps{
		Node: m.Name, Log: m.Log, Store: m.Store, Cache: m.Cache, Tasks: a.Tasks, Peers: m.Peers, Own: m.CustomCert,
		Config: m.nodeConfig(), Address: m.ClusterAddress.ClusterAddress, Post: m.Notifications.Post,
		HTTPAddress: ":80", CABundle: "/etc/ssl/certs/ca-certificates.crt",
	})
}

func (m *Member) nodeConfig() hostinfo.Config {
	return hostinfo.Config{Node: m.Name, Store: m.Store, Cache: m.Cache}
}

// wireUpdates creates the rolling update.
func (m *Member) wireUpdates(
	a *Agent, system *nodesystem.System, drain *maintenance.Drain, nodes api.HANodes, picture func() ha.Assessment,
) {
	node := update.NewNode(update.NodeDeps{
		Node: m.Name, Cache: m.Cache, Tasks: a.Tasks, Peers: m.Peers, Online: m.Liveness.Online, Processes: m.Processes,
		System: system, Drain: drain, Nodes: nodes, Picture: picture, Managed: m.Worker.Resources, Checks: m.MigrationSource,
		Migrate: m.MigrationSource.Migrate, Power: m.Power, Replications: m.Replication, Ceph: m.Ceph, CephDaemons: m.Ceph,
		Store: m.Store,
		QEMU:  func(ctx context.Context) error { _, _, err := a.Host.AwaitQEMU(ctx); return err },
	})
	m.Updates = update.New(update.Deps{
		Node: m.Name, BootID: a.BootID, Log: m.Log, Store: m.Store, Cache: m.Cache, Tasks: a.Tasks,
		Online: m.Liveness.Online, Post: m.Notifications.Post, Machine: node, Noout: node, Timing: update.DefaultTiming(),
	})
}
