package server

import (
	"cmp"
	"slices"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/access"
	"sauh.dev/sauh/internal/api/server/acme"
	"sauh.dev/sauh/internal/api/server/audit"
	"sauh.dev/sauh/internal/api/server/backup"
	"sauh.dev/sauh/internal/api/server/bulk"
	"sauh.dev/sauh/internal/api/server/ceph"
	"sauh.dev/sauh/internal/api/server/cluster"
	"sauh.dev/sauh/internal/api/server/console"
	"sauh.dev/sauh/internal/api/server/firewall"
	"sauh.dev/sauh/internal/api/server/guest"
	"sauh.dev/sauh/internal/api/server/ha"
	"sauh.dev/sauh/internal/api/server/images"
	"sauh.dev/sauh/internal/api/server/inventory"
	"sauh.dev/sauh/internal/api/server/launch"
	"sauh.dev/sauh/internal/api/server/metrics"
	"sauh.dev/sauh/internal/api/server/networks"
	"sauh.dev/sauh/internal/api/server/node"
	"sauh.dev/sauh/internal/api/server/notify"
	"sauh.dev/sauh/internal/api/server/storage"
	"sauh.dev/sauh/internal/api/server/task"
	"sauh.dev/sauh/internal/api/server/unsupported"
)

// shared holds the helpers and handler groups that more than one part of the route table uses.
type shared struct {
	members         *rest.Members
	checkOwner      rest.OwnerCheck
	reads           *rest.Limiter // limits downloads of files and screenshots
	sdnStatus       *networks.Status
	haResources     *ha.Resources
	consoleTimeouts console.Timeouts
	spice           *console.SPICE
}

// table builds the handler groups and lists every route. The first route that matches a request answers it. Endpoints
// that Proxmox VE does not have are below /sauh. The SPICE handler is returned too, because it also serves
// requests that are not routes.
func table(b Backend, opts Options) (*rest.Table, *console.SPICE) {
	s := shared{
		members:     rest.NewMembers(b.Peers),
		checkOwner:  rest.NewOwnerCheck(b.Guests, b.Peers),
		reads:       rest.NewLimiter(),
		sdnStatus:   networks.NewStatus(b.SDN, b.Networks, b.Cluster),
		haResources: ha.NewResources(b.HA, b.Services, b.ReplicationSetups),
		consoleTimeouts: console.Timeouts{
			Idle:  opts.StreamTimeout,
			Login: cmp.Or(opts.consoleLoginTimeout, opts.StreamTimeout),
			Check: cmp.Or(opts.consoleCheckInterval, time.Second),
			Ping:  cmp.Or(opts.consoleCheckInterval, opts.StreamTimeout),
		},
	}
	s.spice = console.NewSPICE(b.Access, b.SPICE, b.Peers, s.checkOwner, s.consoleTimeouts)

	// These groups also serve a node that is not a cluster member, except for the routes they mark as rest.MemberOnly.
	routes := slices.Concat(
		cluster.NewMembership(b.Cluster, b.Guests).Routes(),
		cluster.NewRecovery(b.Recovery).Routes(),
		newDoctor(b).Routes(),
		inventory.NewResources(b.Cluster, b.Access, b.Guests, b.Storages, b.HA, s.members,
			s.sdnStatus.Resources).Routes(),
		node.NewStatus(b.Cluster).Routes(),
		task.New(b.Tasks, b.TaskCopies, b.Cluster, s.members).Routes(),
		[]rest.Route{rest.Handle("GET /sauh/coverage", rest.ServeCoverage)},
	)

	memberOnly := slices.Concat(
		guestRoutes(b, s), storageRoutes(b, s), haRoutes(b, s), accessRoutes(b, s, opts), adminRoutes(b, s, opts),
		unsupported.Routes(), indexRoutes(),
	)
	for _, rt := range memberOnly {
		routes = append(routes, rest.MemberOnly(rest.WaitForGuestLock(rest.WithOldValues(rt), b.Locks)))
	}
	return rest.NewTable(routes, ownChecks(), conditions()), s.spice
}

func guestRoutes(b Backend, s shared) []rest.Route {
	policy := guest.NewPolicy(b.Guests, b.Options)
	restore := guest.NewRestore(b.Restores, b.BackupCatalog, b.Guests, b.Access, b.Storages, policy)
	polls := rest.NewLimiter() // separate from s.reads, so that polling does not wait for downloads
	return slices.Concat(
		policy.Apply(guest.NewLifecycle(b.Guests, b.Access, b.Storages, s.checkOwner, s.haResources.Find,
			restore).Routes()),
		restore.Routes(),
		backup.NewRuns(b.BackupRuns, b.BackupJobs).Routes(),
		guest.NewPower(b.Disks, b.Power, s.checkOwner).Routes(),
		guest.NewMonitor(b.Monitor, s.reads, s.checkOwner).Routes(),
		guest.NewAgent(b.Agent, polls, s.reads, s.checkOwner).Routes(),
		guest.NewCloudInit(b.CloudInit, s.checkOwner).Routes(),
		policy.Apply(guest.NewConfig(b.Snapshots, b.Guests, b.Edits, b.Tasks, s.checkOwner).Routes()),
		guest.NewPreflight(b.Preflight, s.checkOwner).Routes(),
		guest.NewReattach(b.Reattach, b.Guests, s.checkOwner).Routes(),
		guest.NewReferences(b.Guests, b.References).Routes(),
		guest.NewFeatures(b.Features, s.checkOwner).Routes(),
		guest.NewHardware(b.Hardware).Routes(),
		bulk.New(b.Guests, b.Cluster, b.TaskRunner, b.Options).Routes(),
		inventory.NewAddresses(b.Addresses).Routes(),
		guest.NewImport(b.Import, b.Firewalls).Routes(),
		guest.NewDisks(b.Snapshots, b.Guests, b.Access, b.Storages, b.Disks, b.Tasks, s.checkOwner).Routes(),
		guest.NewContainerVolumes(b.ContainerVolumes, s.checkOwner).Routes(),
		guest.NewContainers(b.Containers, b.Guests, s.checkOwner).Routes(),
		console.New(b.Access, b.Guests, b.Containers, guest.MayEnter, b.Login, s.checkOwner,
			s.consoleTimeouts).Routes(),
		s.spice.Routes(),
	)
}

func storageRoutes(b Backend, s shared) []rest.Route {
	return slices.Concat(
		storage.NewStorages(b.Storages, b.BackupCatalog, b.Tasks).Routes(),
		storage.NewFileRestore(b.BackupFiles, b.BackupCatalog, s.reads).Routes(),
		storage.NewFiles(b.Files).Routes(),
		storage.NewAppliances(b.Appliances).Routes(),
		launch.New(b.Launcher, b.Access, b.Storages, guest.Admission{}).Routes(),
		images.New(b.Images).Routes(),
		images.NewSources(b.ImageSources).Routes(),
		storage.NewReplication(b.Replications, b.ReplicationSetups, b.Guests).Routes(),
		ceph.New(b.Ceph, b.CephNode).Routes(),
	)
}

func haRoutes(b Backend, s shared) []rest.Route {
	return slices.Concat(
		s.haResources.Routes(),
		ha.NewStatus(b.Alarms, b.HA, b.Cluster, s.members).Routes(),
		ha.NewRules(b.Rules).Routes(),
		ha.NewControl(b.Nodes, b.Services, s.members).Routes(),
		ha.NewDrain(b.Drainer).Routes(),
		ha.NewFencing(b.Fencing, s.members).Routes(),
		ha.NewFailover(b.Failovers, b.Guests).Routes(),
	)
}

func accessRoutes(b Backend, s shared, opts Options) []rest.Route {
	login := access.NewLogin(b.Access, b.Cluster, b.OpenID, b.Directory, opts.loginClock, opts.Logger)
	return slices.Concat(
		login.Routes(),
		access.NewRealms(b.Access, b.Directory, b.RealmSync).Routes(),
		access.NewSync(b.RealmSync).Routes(),
		access.NewUsers(b.Access, login.Confirm).Routes(),
		access.NewRoles(b.Access).Routes(),
		access.NewFactors(b.Access, login.Confirm).Routes(),
		inventory.NewPools(b.Access, b.Quotas, b.Guests, b.Cluster, b.Storages, s.members).Routes(),
		inventory.NewSelfService(b.Access, b.Storages, b.Networks).Routes(),
	)
}

// adminRoutes administer the cluster, its nodes, networks, firewalls, backup jobs and notifications.
func adminRoutes(b Backend, s shared, opts Options) []rest.Route {
	return slices.Concat(
		cluster.NewRemoval(b.Removal).Routes(),
		cluster.AddressRoutes(b.ClusterAddress),
		cluster.UpdateRoutes(b.Updates),
		node.RenewalRoutes(b.Certificates),
		cluster.NewOptions(b.Options).Routes(),
		cluster.NewEvents(b.Events, opts.StreamTimeout).Routes(),
		audit.New(b.Audit, b.TaskCopies, b.Cluster).Routes(),
		node.NewHost(b.HostSettings, b.NodeDisks).Routes(),
		node.NewNetwork(b.HostSettings, b.Network, b.Networks).Routes(),
		node.NewAddresses(b.NodeAddresses).Routes(),
		node.NewSystem(b.System).Routes(),
		node.NewDisks(b.NodeDisks).Routes(),
		node.ConfigRoutes(b.NodeConfig),
		acme.New(b.ACME).Routes(),
		metrics.New(b.Measurements, b.Cluster, s.members, s.checkOwner).Routes(),
		networks.NewConfig(b.SDN).Routes(),
		networks.NewPrivate(b.Networks).Routes(),
		networks.NewAddresses(b.Networks, b.Leases).Routes(),
		networks.NewForwards(b.Networks, b.Forwards).Routes(),
		s.sdnStatus.Routes(),
		firewall.New(b.Firewalls, s.checkOwner).Routes(),
		firewall.NewLog(b.FirewallLog, s.checkOwner).Routes(),
		backup.NewJobs(b.BackupJobs).Routes(),
		notify.New(b.Notifications, b.Cluster, b.Replications, b.BackupJobs).Routes(),
	)
}
