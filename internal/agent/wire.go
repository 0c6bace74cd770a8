package agent

import (
	"context"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/events"
	"sauh.dev/sauh/internal/agent/history"
	"sauh.dev/sauh/internal/agent/liveness"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// wire creates all components on an open store, each from those before it. Nothing runs yet.
//
// Four dependencies point the other way: the storages check new Ceph storages, the process table starts the watchers
// of a guest, a rollback starts its guest, and a start adopts replicas. They are closures over m, which are not
// called before wire has returned.
func (m *member) wire(a *Agent, st memberStore, times lease.Params) {
	m.st, m.own = st, m.ownCertificate(a.opts.Paths)
	m.wireState(a, times)
	m.wireStartPath(a)
	m.wireGuests(a)
	m.wireMigration(a)
	m.wireFencing(a, times)
	m.wireHA(a, times)
	m.wireConfiguration(a)
	m.registerPeers()
	m.roles = m.backend(a, times)
	m.handler = api.NewServer(m.roles, api.Options{Logger: m.log})
}

// wireState creates the lease, the cache of the store and the components that only read and write the store.
func (m *member) wireState(a *Agent, times lease.Params) {
	m.live = liveness.New(liveness.Config{
		Node: m.name, BootID: a.boot, Params: times, Store: m.st, Guard: guard.New(a.opts.Paths.guardSocket()),
		Clock: sys.BootTime, FirstEpoch: m.firstEpoch, Changed: m.leaseChanged, Log: m.log,
	})
	m.journal, m.events = configfs.NewJournal(time.Now()), events.New(m.ctx.Done())
	m.mirror = mirror.New(m.st, m.log, func(batch []store.Event) {
		m.live.Observe(batch)
		m.journal.Observe(time.Now(), batch)
		m.events.Observe(time.Now(), batch)
	})
	m.roster, m.guestFiles = roster{m.mirror}, guestFiles{node: m.name, mirror: m.mirror}
	m.peers = newPeers(peersDeps{node: m.name, log: m.log, mirror: m.mirror, roster: m.roster, tlsClient: m.client})
	m.storages = newStorages(storagesDeps{
		node: m.name, st: m.st, mirror: m.mirror, files: m.guestFiles, quorate: m.st.Quorate, tasks: a.tasks,
		mounts: a.opts.Paths.mounts(),
		admit:  func(ctx context.Context, s pveconf.Storage) error { return m.ceph.admit(ctx, s) },
	})
	m.views = new(views)
	locks := newGuestLocks(guestLocksDeps{released: m.kick, before: m.views.giveWay})
	m.tasks = guestTasks{locks: locks, list: a.tasks, st: m.st, mirror: m.mirror}
	m.resources = newResources(resourcesDeps{st: m.st, mirror: m.mirror, live: m.live, quorate: m.st.Quorate})
	m.membership = newMembership(membershipDeps{
		node: m.name, cluster: m.cluster, caFingerprint: m.caFingerprint, log: m.log, st: m.st, mirror: m.mirror,
		roster: m.roster, files: m.guestFiles, locks: locks, live: m.live, quorate: m.st.Quorate, leaving: &m.leaving,
		ctx: m.ctx,
	})
}

// wireStartPath creates the runtimes, the process table and the starter above them.
func (m *member) wireStartPath(a *Agent) {
	paths := a.opts.Paths
	m.hooks = newHooks(hooksDeps{log: m.log, st: m.st, files: m.guestFiles, storages: m.storages, usable: executable})
	m.filter = newCardFilter(cardFilterDeps{node: m.name, log: m.log, st: m.st, mirror: m.mirror, set: new(network.Filter).Set})
	m.runtime = newVmRuntime(vmRuntimeDeps{node: m.name, paths: paths, log: m.log, host: a.host, roster: m.roster, filter: m.filter})
	runtimes := []guestRuntime{m.runtime}
	m.procs = newProcs(procsDeps{
		paths: paths, log: m.log, guard: m.live, runtimes: runtimes, changed: m.kick, busy: m.tasks.locks.isHeld,
		after: m.hooks.ended, watch: m.watchGuest,
	})
	m.memory = newNodeMemory(nodeMemoryDeps{
		node: m.name, paths: paths, log: m.log, mirror: m.mirror, procs: m.procs, total: memory,
		freePages: sys.FreeHugePages, ksm: sys.DefaultKSM,
	})
	m.protector = newProtector(protectorDeps{
		node: m.name, cluster: m.cluster.UUID, paths: paths, log: m.log, st: m.st, lease: m.live, guard: m.live, procs: m.procs,
	})
	m.volumes = newVolumes(volumesDeps{node: m.name, st: m.st, storages: m.storages, procs: m.procs})
	files := diskFiles{m.name, m.st}
	m.diskOps = &disks.Service{
		Files: files, Storage: m.storages.driver, UserOf: m.storages.userOf, Shared: m.storages.shared,
		Now: time.Now, NewUUID: newUUID, NewMAC: newMAC,
		Guests: newDiskGuests(diskGuestsDeps{
			files: files, storages: m.storages, procs: m.procs, protector: m.protector,
			startGuest: func(ctx context.Context, id model.VMID, from *disks.Memory, logf disks.Logf) error {
				return m.starter.start(ctx, startRequest{id: id, from: from, log: logf})
			},
		}),
	}
	m.starter = newStarter(starterDeps{
		node: m.name, paths: paths, st: m.st, storages: m.storages, runtimes: runtimes, protector: m.protector,
		procs: m.procs, memory: m.memory, volumes: m.volumes, disks: vmDisks{m.diskOps, m.procs}, hooks: m.hooks,
		adopt: func(ctx context.Context, id model.VMID, logf func(string, ...any)) error {
			return m.failovers.adopt(ctx, id, logf)
		},
	})
}

// watchGuest follows a guest's health and devices until it exits or ctx is done.
func (m *member) watchGuest(ctx context.Context, id model.VMID, p *process) {
	vm := vmOf(p)
	if vm == nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() { m.health.guest(ctx, id, vm) })
	wg.Go(func() { m.hotplug.follow(ctx, id, vm) })
	wg.Wait()
}

// wireGuests creates the components that list, measure, create and edit guests.
func (m *member) wireGuests(a *Agent) {
	paths := a.opts.Paths
	m.inventory = newInventory(inventoryDeps{
		node: m.name, paths: paths, log: m.log, mirror: m.mirror, files: m.guestFiles, resources: m.resources,
		roster: m.roster, live: m.live, procs: m.procs, peers: m.peers,
	})
	m.history = history.Open(paths.histories(), m.log)
	m.measures = newMeasures(measuresDeps{
		log: m.log, version: a.opts.Version.Version, paths: paths, files: m.guestFiles, procs: m.procs,
		storages: m.storages, quorate: m.st.Quorate, book: m.history,
	})
	m.balloons = newBalloons(balloonsDeps{log: m.log, files: m.guestFiles, procs: m.procs, memory: memory})
	m.hotplug = newHotplug(hotplugDeps{
		node: m.name, log: m.log, st: m.st, files: m.guestFiles, locks: m.tasks.locks, storages: m.storages,
		runtime: m.runtime, protector: m.protector, memory: m.memory, volumes: m.volumes,
	})
	m.creation = newCreation(creationDeps{
		node: m.name, log: m.log, st: m.st, host: a.host, storages: m.storages, volumes: m.volumes, procs: m.procs,
	})
	m.edits = newEdits(editsDeps{
		node: m.name, log: m.log, st: m.st, files: m.guestFiles, procs: m.procs, tasks: m.tasks, creation: m.creation,
		storages: m.storages, volumes: m.volumes, hotplug: m.hotplug, resources: m.resources,
	})
	m.imports = newGuestImports(guestImportsDeps{
		node: m.name, st: m.st, files: m.guestFiles, locks: m.tasks.locks, storages: m.storages, volumes: m.volumes,
		runtime: m.runtime,
	})
}

// wireMigration creates both sides of replication and of migration.
func (m *member) wireMigration(a *Agent) {
	paths := a.opts.Paths
	m.replicas = newReplicas(replicasDeps{
		ctx: m.ctx, node: m.name, mirror: m.mirror, files: m.guestFiles, keeper: m.replicaKeeper(),
	})
	m.copies = newReplication(replicationDeps{
		node: m.name, boot: a.boot, log: m.log, st: m.st, mirror: m.mirror, roster: m.roster, files: m.guestFiles,
		storages: m.storages, quorate: m.st.Quorate, tasks: m.tasks, disks: m.diskOps, procs: m.procs, peers: m.peers,
		replicas: m.replicas, views: m.views,
	})
	m.leftovers = newLeftovers(leftoversDeps{
		dir: paths.leftovers(), node: m.name, log: m.log, st: m.st, storages: m.storages, locks: m.tasks.locks,
	})
	m.lanes = newLanes(lanesDeps{procs: m.procs})
	both := &moving{
		node: m.name, dir: paths.qemuRun(), st: m.st, procs: m.procs, storages: m.storages, host: a.host,
		runtime: m.runtime, claims: &move.Claims{}, leftovers: m.leftovers,
	}
	m.arrivals = newArrivals(arrivalsDeps{
		moving: both, log: m.log, addresses: m.addresses, peers: m.peers, files: m.guestFiles, mirror: m.mirror,
		quorate: m.st.Quorate, locks: m.tasks.locks, paths: paths, lease: m.live, protector: m.protector,
		memory: m.memory, replicas: m.replicas, keeper: m.replicaKeeper(), leaving: &m.leaving, ctx: m.ctx,
	})
	m.departures = newDepartures(departuresDeps{
		moving: both, files: m.guestFiles, roster: m.roster, quorate: m.st.Quorate, mirror: m.mirror, live: m.live,
		tasks: m.tasks, peers: m.peers, allowed: m.resources.notFrozen, lanes: m.lanes, copies: m.copies, history: m.history,
	})
}

// wireConfiguration creates the components that change guests and the cluster's configuration on request.
func (m *member) wireConfiguration(a *Agent) {
	m.provisioner = newProvisioner(provisionerDeps{
		quorate: m.st.Quorate, files: m.guestFiles, tasks: m.tasks, creation: m.creation, starter: m.starter,
		unprotect: m.haFiles.resources.HARemove, endCopies: m.copies.beforeDestroy, forget: m.measures.forget,
	})
	m.disks = newGuestDisks(guestDisksDeps{
		node: m.name, log: m.log, files: m.guestFiles, roster: m.roster, st: m.st, quorate: m.st.Quorate, procs: m.procs,
		tasks: m.tasks, resources: m.resources, storages: m.storages, disks: m.diskOps, moves: m.departures,
		edits: m.edits, leaveStopped: m.operations.leaveStopped,
	})
	cephLog := m.log.With("part", "ceph")
	m.ceph = newCephNode(cephNodeDeps{
		node: m.name, roster: m.roster, log: cephLog, st: m.st, mirror: m.mirror, tasks: a.tasks, storages: m.storages,
		keeper: daemons.New(m.name, filepath.Join(a.opts.Paths.CgroupRoot, "sauh", "ceph"), cephLog), fencing: m.haFiles.fencing,
	})
	m.files = newConfigFiles(configFilesDeps{
		haFiles: m.haFiles, node: m.name, log: m.log, st: m.st, mirror: m.mirror, roster: m.roster, peers: m.peers,
		standing: m.membership.standing, online: m.live.Online, storages: m.storages, copies: m.copies,
		guests: newWrittenGuests(writtenGuestsDeps{
			edits: m.edits, imports: m.imports, migrate: m.departures.Migrate, tasks: a.tasks,
			mayEnd: m.copies.beforeDestroy, storages: m.storages,
		}),
	})
}

func (m *member) replicaKeeper() replicate.Keeper {
	return replicate.Keeper{Storages: m.storages.replicaStorages}
}
