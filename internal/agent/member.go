package agent

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/events"
	"sauh.dev/sauh/internal/agent/history"
	"sauh.dev/sauh/internal/agent/liveness"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/move"
	"sauh.dev/sauh/internal/agent/replicate"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/openid"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/firewall"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// memberStore is this node's store as the membership uses it: the cluster's
// memory, and the part in keeping it. *etcd.Server is one; its methods say what they do.
type memberStore interface {
	store.Store
	storeMembers
	Quorate() bool
	LeaderName() string
	TransferLeadership(ctx context.Context) error
	Done() <-chan struct{}
	Err() error
	Close() error
}

// storeMembers says and changes who keeps the store.
type storeMembers interface {
	MemberID() string
	Members(ctx context.Context) ([]etcd.Member, error)
	AddLearner(ctx context.Context, name string, peerURLs []string) (id string, err error)
	Promote(ctx context.Context, id string) error
	RemoveMember(ctx context.Context, id string) error
}

// member is all that runs while this node belongs to a cluster. It only makes the parts, starts them and ends them;
// who is given what stands in wire. openMember starts the store and the mirror, activate the rest; close stops
// everything but the guests.
type member struct {
	identity
	log        *slog.Logger
	st         memberStore
	mirror     *mirror.Mirror
	roster     roster
	live       *liveness.Liveness
	procs      *procs
	starter    *starter
	operations *operations
	disks      *guestDisks
	arrivals   *arrivals
	manager    *haManager
	worker     *haWorker
	book       *rulebook
	fencing    *fencing
	ending     *ending
	beacons    *beacons
	health     *nodeHealth
	load       *nodeLoad
	memory     *nodeMemory
	balloons   *balloons
	idle       *nodeIdle
	membership *membership
	copies     *replication
	ceph       *cephNode
	failovers  *failovers
	measures   *measures
	journal    *configfs.Journal
	files      *configFiles
	roles      server.Backend
	handler    http.Handler  // the API with these roles
	kicked     chan struct{} // has an element after something of this node changed that the worker looks at
	quorum     chan struct{} // has an element after the quorum came or went, for the manager
	servers    []*http.Server
	own        *certs.Own

	ctx    context.Context //nolint:containedctx // the life of the membership, shorter than the process'
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// endLease ends the renewals, which outlive ctx: see close.
	endLease func()
}

// identity is who a member is, and how it proves it.
type identity struct {
	name          string
	cluster       model.Cluster
	caFingerprint string
	fingerprint   string       // of its own certificate
	addresses     []netip.Addr // cluster network first
	client        *tls.Config
	server        *tls.Config
}

func (p Paths) identity(ms *Membership) (identity, error) {
	self, err := certs.Load(p.nodeCert(), p.nodeKey())
	if err != nil {
		return identity{}, fmt.Errorf("load this node's certificate: %w", err)
	}
	ca, err := certs.LoadCert(p.caCert())
	if err != nil {
		return identity{}, fmt.Errorf("load the cluster's CA: %w", err)
	}
	id := identity{
		name: ms.Node.Name, cluster: ms.Cluster, caFingerprint: certs.Fingerprint(ca), fingerprint: certs.Fingerprint(self.Cert),
		client: certs.Client(self, ca, nil), server: certs.ServerOptionalClient(self, ca, nil),
	}
	for _, s := range []string{ms.Node.Cluster, ms.Node.Mgmt} {
		addr, err := netip.ParseAddr(s)
		if err != nil {
			return identity{}, fmt.Errorf("address of this node: %w", err)
		}
		id.addresses = append(id.addresses, addr)
	}
	return id, nil
}

// ownCertificate is what clients see that ask for this node by name. One that cannot be read any more keeps nobody out.
func (m *member) ownCertificate(p Paths) *certs.Own {
	cluster, err := certs.LoadCert(p.nodeCert())
	if err != nil {
		m.log.Warn("nobody can give this node a certificate of its own", "err", err)
		return new(certs.Own)
	}
	own, err := certs.LoadOwn(p.ownCert(), cluster)
	if err != nil {
		m.log.Warn("the cluster's certificate is shown instead of this node's own", "err", err)
	}
	return own
}

// newMember is a member of which nothing runs and nothing is made yet.
func newMember(id identity, log *slog.Logger) *member {
	m := &member{identity: id, log: log, endLease: func() {}, kicked: make(chan struct{}, 1), quorum: make(chan struct{}, 1)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
}

// wire makes all parts of the membership on an open store. Nothing runs yet.
func (m *member) wire(a *Agent, st memberStore, times lease.Params) {
	paths, log, node, quorate := a.opts.Paths, m.log, m.name, st.Quorate
	m.own = m.ownCertificate(paths)
	m.st = st
	told := m.hear(a, times)
	files := guestFiles{node: node, mirror: m.mirror}
	tasks := guestTasks{locks: newGuestLocks(m.kick), list: a.tasks, st: st, mirror: m.mirror}
	stores := &storages{node: node, st: st, mirror: m.mirror, files: files, quorate: quorate, tasks: a.tasks, local: storageLocal{mounts: paths.mounts()}}
	scripts := &hooks{log: log, files: files, storages: stores, usable: executable, turn: map[model.VMID]chan struct{}{}}
	m.procs = newProcs(&procs{
		paths: paths, log: log, guard: m.live, changed: m.kick, busy: func(id model.VMID) bool { return tasks.locks.holders()[id] != "" }, after: scripts.ended,
	})
	res := &resources{log: log, st: st, mirror: m.mirror, roster: m.roster, files: files, storages: stores, live: m.live, quorate: quorate}
	m.memory = &nodeMemory{
		node: node, paths: paths, log: log, mirror: m.mirror, procs: m.procs, total: memory, freePages: sys.FreeHugePages, ksm: sys.DefaultKSM, coming: map[model.VMID]int64{},
	}
	m.balloons = &balloons{log: log, files: files, procs: m.procs, memory: memory}
	m.starter = &starter{
		node: node, cluster: m.cluster.UUID, paths: paths, log: log, st: st, host: a.host, storages: stores,
		lease: m.live, guard: m.live, procs: m.procs, memory: m.memory, hooks: scripts,
		filter: &cardFilter{
			node: node, log: log, st: st, mirror: m.mirror, set: new(network.Filter).Set, cards: map[model.VMID][]firewall.Card{},
		},
	}
	m.starter.disks = newDisks(node, st, m.starter)
	others := newPeers(node, log, m.roster, m.client)
	m.wireReplication(a.boot, others, files, tasks, stores)
	m.measures = &measures{
		log: log, version: a.opts.Version.Version, files: files, procs: m.procs, storages: stores, quorate: quorate, book: history.Open(paths.histories(), log),
	}
	m.operations = &operations{
		node: node, paths: paths, boot: a.boot, log: log, st: st, quorate: quorate, files: files, resources: res,
		procs: m.procs, tasks: tasks, starter: m.starter,
		creation: &creation{node: node, log: log, st: st, host: a.host, storages: stores, starter: m.starter, procs: m.procs},
		forget:   m.measures.forget, endCopies: m.copies.beforeDestroy,
	}
	m.starter.free = m.operations.creation.freeVolumes
	both := &moving{
		node: node, dir: paths.qemuRun(), st: st, procs: m.procs, claims: &move.Claims{},
		leftovers: &leftovers{dir: paths.leftovers(), node: node, log: log, st: st, storages: stores, locks: tasks.locks},
	}
	m.arrivals = newArrivals(&arrivals{
		moving: both, log: log, files: files, mirror: m.mirror, quorate: quorate, locks: tasks.locks, starter: m.starter, peers: others,
		replicas: m.copies.replicas, ctx: m.ctx,
	}, m.addresses)
	m.membership = &membership{
		node: node, cluster: m.cluster, caFingerprint: m.caFingerprint, log: log, st: st, roster: m.roster, files: files,
		locks: tasks.locks, live: m.live, quorate: quorate, leaving: &m.arrivals.leaving, ctx: m.ctx,
	}
	seen := &inventory{node: node, paths: paths, log: log, files: files, resources: res, roster: m.roster, live: m.live, procs: m.procs, peers: others}
	m.answer(others, seen)
	leaving := &departures{
		moving: both, files: files, roster: m.roster, quorate: quorate, mirror: m.mirror, live: m.live, tasks: tasks, starter: m.starter, peers: others,
		allowed: res.notFrozen, lanes: newLanes(m.procs), copies: m.copies, measures: m.measures,
	}
	m.wireHA(a, files, tasks, leaving, times)
	changes := &edits{node: node, log: log, st: st, files: files, procs: m.procs, tasks: tasks, creation: m.operations.creation, resources: res}
	m.procs.watch = watchedBy(m.health.guest, changes.follow)
	m.ceph = &cephNode{
		node: node, roster: m.roster, log: log.With("part", "ceph"), st: st, mirror: m.mirror, tasks: a.tasks, storages: stores,
		keeper: daemons.New(node, filepath.Join(paths.CgroupRoot, "sauh", "ceph"), log.With("part", "ceph")),
	}
	imports := &guestImports{files: files, locks: tasks.locks, creation: m.operations.creation}
	m.disks = &guestDisks{
		node: node, log: log, files: files, st: st, quorate: quorate, procs: m.procs, tasks: tasks, resources: res, storages: stores,
		disks: m.starter.disks, moves: leaving, edits: changes, leaveStopped: m.operations.leaveStopped,
	}
	m.wireFailovers(files, tasks, stores, res, times)
	m.roles = server.Backend{
		Follow: tasks.follow, Cluster: a, Tasks: a.tasks, Storages: stores, Files: &storageFiles{storages: stores, tasks: a.tasks}, Peers: others, ReadOnly: m.membership.standing, Guests: guests{seen, m.operations, leaving},
		Power:     m.operations,
		Monitor:   &monitors{m.operations},
		Agent:     &guestAgents{files: files, procs: m.procs, leaveStopped: m.operations.leaveStopped, log: log},
		CloudInit: &cloudInits{files: files, procs: m.procs},
		Import:    imports,
		Edits:     changes,
		Ceph:      m.ceph,
		CephNode:  m.ceph,
		Access:    &accounts{st: st, mirror: m.mirror},
		OpenID:    openid.New(),
		Events:    told,
		Snapshots: m.disks,
		Disks:     m.disks,

		Replications: m.copies,
		Failovers:    m.failovers,
		Measurements: m.measures,
		Surroundings: surroundings{paths, m.own},
		Notes:        &nodeNotes{node: node, st: st, mirror: m.mirror},
		Login:        func(user string) (api.Terminal, error) { return sys.Login(user) },
	}
	m.wireFiles(others, m.offerHA(res), &writtenGuests{
		edits: changes, imports: imports, moves: leaving, tasks: a.tasks, mayEnd: m.copies.beforeDestroy, storages: stores,
	})
	m.roles.Firewalls = firewalls{m.files}
	m.roles.Doctor = &checkup{look: func(ctx context.Context) core.Node { return m.examine(ctx, a, stores, others) }}
	m.handler = server.New(m.roles, server.Options{Logger: log})
}

// wireFailovers makes what takes guests over from lost nodes.
func (m *member) wireFailovers(files guestFiles, tasks guestTasks, stores *storages, res *resources, times lease.Params) {
	m.failovers = &failovers{
		node: m.name, log: m.log, st: m.st, mirror: m.mirror, files: files, storages: stores, quorate: m.st.Quorate, live: m.live, fencing: m.fencing,
		tasks: tasks, procs: m.procs, starter: m.starter, replicas: m.copies.replicas, resources: res, takeAfter: times.TakeAfter(), vanish: time.Minute,
		missing: map[string]time.Time{},
	}
	m.starter.adopt = m.failovers.adopt
}

// hear makes the lease and all that hears of each change in the store.
func (m *member) hear(a *Agent, times lease.Params) *events.Journal {
	m.live = liveness.New(liveness.Config{
		Node: m.name, BootID: a.boot, Params: times, Store: m.st, Guard: guard.New(a.opts.Paths.guardSocket()), Clock: sys.BootTime,
		FirstEpoch: m.firstEpoch, Changed: m.leaseChanged, Log: m.log,
	})
	m.journal = configfs.NewJournal(time.Now())
	told := events.New(m.ctx.Done())
	m.mirror = mirror.New(m.st, m.log, func(batch []store.Event) {
		m.live.Observe(batch)
		m.journal.Observe(time.Now(), batch)
		told.Observe(time.Now(), batch)
	})
	m.roster = roster{m.mirror}
	return told
}

// wireReplication makes what copies guests' disks to other nodes, and what keeps such copies.
func (m *member) wireReplication(boot string, others *peers, files guestFiles, tasks guestTasks, stores *storages) {
	kept := &replicas{ctx: m.ctx, files: files, keeper: replicate.Keeper{Storages: stores.replicaStorages}, held: map[model.VMID]holder{}}
	answer(others, "peer/"+replicaLineages, kept.lineages)
	answer(others, "peer/"+replicaTidy, kept.tidy)
	others.mux.HandleFunc("POST /api2/json/sauh/peer/"+replicaTake, kept.take)
	m.copies = &replication{
		node: m.name, boot: boot, log: m.log, st: m.st, mirror: m.mirror, roster: m.roster, files: files, storages: stores, quorate: m.st.Quorate, tasks: tasks,
		disks: m.starter.disks, procs: m.procs, peers: others, replicas: kept, running: map[model.VMID]string{}, logs: map[string][]string{},
	}
	tasks.locks.before = m.copies.views.giveWay
}

// wireFiles makes what changes the configuration for those who write files.
func (m *member) wireFiles(others *peers, ha haFiles, guests *writtenGuests) {
	m.files = &configFiles{
		haFiles: ha, node: m.name, log: m.log, st: m.st, mirror: m.mirror, peers: others, standing: m.membership.standing, online: m.live.Online, guests: guests,
		storages: guests.storages, copies: m.copies,
	}
	answer(others, "peer/config/guest", func(ctx context.Context, _ string, r guestFileChange) (int64, error) { return guests.change(ctx, r) })
}

// offerHA makes what a person may see and change of HA, and returns what changes its files.
func (m *member) offerHA(res *resources) haFiles {
	st, mirror, roster, seen := m.st, m.mirror, m.roster, sight{m.name, m.manager.params, m.manager.view}
	rules := &haRules{st: st, mirror: mirror, roster: roster, known: res.known, view: m.manager.view}
	fencing := &haFencing{st: st, mirror: mirror, roster: roster, drivers: m.fencing}
	configured := &haResources{resources: res, purge: rules.purgeRules}
	m.operations.unprotect = configured.HARemove
	m.ceph.fencing = fencing
	m.ceph.storages.admit = m.ceph.admit
	m.roles.HA = haView{configured, &haStatus{
		sight: seen, mirror: mirror, roster: roster, live: m.live, quorate: st.Quorate, beacons: m.beacons, configured: configured, methods: fencing.methodsOf,
	}}
	m.roles.Rules, m.roles.Fencing, m.roles.Alarms = rules, fencing, m.beacons
	m.roles.Services = &haServices{res, seen}
	m.roles.Nodes = &haNodes{st: st, roster: roster, end: m.ending.EndNode, drain: m.ending.DrainNode, racked: m.ceph.labelled}
	m.roles.Options = &haOptions{st: st, mirror: mirror, roster: roster}
	m.roles.Emptying = &emptying{
		node: m.name, lanes: m.worker.moves.lanes, procs: m.procs, moves: m.worker.moves, tasks: m.ending.tasks, picture: seen.picture,
		managed: m.worker.resources, maintain: (&haNodes{st: st, roster: roster}).Maintenance,
	}
	return haFiles{configured, rules, fencing}
}

// wireHA makes what minds the HA resources.
func (m *member) wireHA(a *Agent, files guestFiles, tasks guestTasks, moves *departures, times lease.Params) {
	log, node, quorate := m.log, m.name, m.st.Quorate
	params := haParams(times)
	m.book = &rulebook{}
	m.beacons = &beacons{
		node: node, log: log, mirror: m.mirror, roster: m.roster, procs: m.procs, lease: m.live, mute: map[model.VMID]time.Time{},
		timeout: lookLimit,
	}
	m.health = newNodeHealth(&nodeHealth{
		node: node, log: log, st: m.st, mirror: m.mirror, live: m.live, clock: sys.BootTime, bridge: a.cfg.Bridge, run: filepath.Join(a.opts.Paths.Run, "probe"),
		command: a.opts.Probe, place: m.starter.storages.place, mark: m.starter.pillName(node), held: m.held(tasks.locks), kick: m.kick,
		settled: m.operations.settled, retry: retryPace,
		notes: panicNotes{a.opts.Paths.qemuRun()}, full: m.copies.views.crowd,
	})
	m.load = &nodeLoad{
		node: node, boot: a.boot, log: log, st: m.st, mirror: m.mirror, procs: m.procs,
		machine: sys.Cgroup(a.opts.Paths.CgroupRoot), memory: memory, clock: sys.BootTime, merge: m.memory.merge,
	}
	m.idle = &nodeIdle{node: node, boot: a.boot, log: log, st: m.st, mirror: m.mirror, procs: m.procs, locks: tasks.locks}
	m.fencing = newFencing(&fencing{node: node, log: log, st: m.st, mirror: m.mirror, live: m.live, beacon: m.beacons.heard, quorate: quorate})
	m.manager = &haManager{
		node: node, log: log, st: m.st, quorate: quorate, mirror: m.mirror, live: m.live, book: m.book, fencing: m.fencing,
		params: params, kicked: m.quorum,
	}
	m.worker = &haWorker{
		node: node, boot: a.boot, log: log, st: m.st, quorate: quorate, mirror: m.mirror, files: files, lease: m.live, guard: m.live,
		procs: m.procs, locks: tasks.locks, tasks: a.tasks, starter: m.starter, starts: newStartSeries(a.tasks), moves: moves, book: m.book,
		params: params, kicked: m.kicked,
		found: m.beacons.found,
	}
	m.operations.awaits = m.worker.awaits
	m.ending = &ending{
		ctx: m.ctx, node: node, boot: a.boot, log: log, st: m.st, worker: m.worker, procs: m.procs, locks: tasks.locks, tasks: a.tasks,
		starter: m.starter, live: m.live, closing: m.arrivals.leaving.Store, kick: m.kick, power: endMachine, rank: m.operations.rank, stop: m.operations.stopAtEnd,
		goesDown: machineGoesDown, patience: standPatience, noteFile: a.opts.Paths.ending(),
	}
}

// held says why a guest's silence does not count: it is frozen, or something is being done with it.
func (m *member) held(locks *guestLocks) func(model.VMID) string {
	return func(id model.VMID) string {
		if what := locks.holders()[id]; what != "" {
			return what
		}
		if m.procs.frozen(id) {
			return "frozen"
		}
		return ""
	}
}

// answer says which part answers what other agents ask.
func (m *member) answer(p *peers, seen *inventory) {
	answer(p, joinPath, func(ctx context.Context, _ string, r joinRequest) (joinReply, error) {
		return m.membership.admit(ctx, r, time.Now())
	})
	answer(p, "peer/"+clockPath, func(context.Context, string, struct{}) (int64, error) { return time.Now().UnixNano(), nil })
	answer(p, "peer/migrate/check", m.arrivals.check)
	answer(p, "peer/"+adoptPath, m.arrivals.adopt)
	answer(p, "peer/migrate/prepare", m.arrivals.prepare)
	p.mux.HandleFunc("POST /api2/json/sauh/peer/"+volumePath, m.arrivals.take)
	answer(p, "peer/migrate/abort", m.arrivals.abort)
	answer(p, "peer/migrate/busy", m.arrivals.busy)
	answer(p, "peer/migrate/confirm", m.arrivals.confirm)
	answer(p, "peer/migrate/panicked", m.arrivals.panicked)
	answer(p, "peer/migrate/history", m.measures.takeHistory)
	answer(p, "peer/guests", func(ctx context.Context, _ string, _ struct{}) ([]model.Guest, error) { return seen.ListLocal(ctx) })
}

// firstEpoch is above the epochs of every earlier membership of this name: it is when the node's record was made.
func (m *member) firstEpoch() uint64 {
	kv, _ := m.mirror.Snapshot().Get(model.NodePrefix + m.name)
	return uint64(kv.CreateRevision)
}

// openMember starts this node's store with the certificates that are on disk, and follows it.
func (a *Agent) openMember(ctx context.Context, ms *Membership) (*member, error) {
	p := a.opts.Paths
	times, err := a.leaseOf(ms.Cluster)
	if err != nil {
		return nil, err
	}
	id, err := p.identity(ms)
	if err != nil {
		return nil, err
	}
	m := newMember(id, a.log)
	// Sockets take their times over when they are made, so this comes before the store listens.
	if err := network.EnableMultipath(ctx, m.addresses); err != nil {
		a.log.Warn("connections cannot use both networks yet", "err", err)
	}
	m.wg.Go(func() {
		if err := network.KeepMultipath(m.ctx, m.addresses, a.log.With("part", "network")); err != nil {
			a.log.Warn("the two networks are not used together: a cut link interrupts connections", "err", err)
		}
	})
	st, err := etcd.Start(ctx, etcd.Config{
		Name: m.name, DataDir: p.storeData(), Addresses: []string{ms.Node.Cluster, ms.Node.Mgmt},
		TLS: etcd.TLSFiles{CA: p.caCert(), Cert: p.nodeCert(), Key: p.nodeKey()}, Token: ms.Cluster.UUID,
		Initial: ms.Initial, Existing: ms.Existing, Logger: a.log.With("part", "store"),
	})
	if err != nil {
		m.cancel()
		m.wg.Wait()
		return nil, err
	}
	m.wire(a, st, times)
	m.server.VerifyConnection, m.server.GetCertificate = m.verifyMember, m.own.For
	m.wg.Go(func() { m.mirror.Run(m.ctx) })
	select {
	case <-m.mirror.Loaded():
		return m, nil
	case <-m.st.Done():
		err = fmt.Errorf("the store ended: %w", m.st.Err())
	case <-ctx.Done():
		err = ctx.Err()
	}
	m.close()
	return nil, err
}

// verifyMember refuses the certificate of a node that is no member any more.
// Who shows none may still ask to join.
func (m *member) verifyMember(cs tls.ConnectionState) error {
	if name := certs.PeerName(&cs); name != "" {
		_, err := m.roster.node(name)
		return err
	}
	return nil
}

// kick makes the HA worker look again.
func (m *member) kick() {
	nudge(m.kicked)
}

// leaseChanged makes manager and worker look again.
func (m *member) leaseChanged() {
	m.kick()
	nudge(m.quorum)
}

func nudge(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// ablePace is how soon it is noticed that the quorum or the lease came or went, of which nothing in the store tells.
const ablePace = 100 * time.Millisecond

// watchAble has manager and worker look when that happens.
func (m *member) watchAble(ctx context.Context) {
	var quorate, leased bool
	for ctx.Err() == nil {
		_, valid := m.live.Valid()
		if q := m.st.Quorate(); q != quorate || valid != leased {
			quorate, leased = q, valid
			m.leaseChanged()
		}
		sleep(ctx, ablePace)
	}
}

// startMember runs the membership that was recorded at an earlier start. A node that was removed while it was off is none after it.
func (a *Agent) startMember(ctx context.Context, ms *Membership) error {
	m, err := a.openMember(ctx, ms)
	if errors.Is(err, etcd.ErrRemoved) {
		a.wipeMembership()
		a.noteEnd(wasRemoved, ms.Cluster.Name)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start as %s of cluster %s: %w", ms.Node.Name, ms.Cluster.Name, err)
	}
	return a.activate(m)
}

// activate starts what a member does: adopt its guests, renew its lease, serve its peers, mind HA.
func (a *Agent) activate(m *member) error {
	m.memory.weigh()
	m.procs.adoptAll(m.ctx)
	if err := m.serve(a.httpServer); err != nil {
		m.close()
		return err
	}
	m.arrivals.resolveInterrupted(m.ctx)
	m.ending.goOn() // before the worker: an end that goes on starts no guest
	m.startLease()
	m.wg.Go(func() { m.disks.settleAll(m.ctx) })
	m.wg.Go(func() { m.arrivals.leftovers.run(m.ctx) })
	m.wg.Go(func() { m.manager.run(m.ctx) })
	m.wg.Go(func() { m.manager.keepReadable(m.ctx) })
	m.wg.Go(func() { m.worker.run(m.ctx) })
	m.wg.Go(func() { m.watchAble(m.ctx) })
	m.wg.Go(func() { m.fencing.run(m.ctx) })
	m.wg.Go(func() { m.fencing.readmit(m.ctx) })
	m.wg.Go(func() { (&cutOff{operations: m.operations}).run(m.ctx) })
	m.wg.Go(func() { m.health.start(m.ctx) })
	m.wg.Go(func() { m.load.start(m.ctx) })
	m.wg.Go(func() { m.measures.run(m.ctx) })
	m.wg.Go(func() { m.balloons.run(m.ctx) })
	m.wg.Go(func() { m.starter.filter.run(m.ctx) })
	m.wg.Go(func() { m.copies.run(m.ctx) })
	m.wg.Go(func() { m.ceph.run(m.ctx) })
	m.wg.Go(func() { m.ceph.keepKeys(m.ctx) })
	m.wg.Go(func() { m.ceph.storages.leaveMounts(m.ctx, m.log) })
	m.wg.Go(func() { m.failovers.run(m.ctx) })
	m.wg.Go(func() { m.idle.start(m.ctx) })
	m.wg.Go((&taskNews{node: m.name, log: m.log, st: m.st, mirror: m.mirror, tasks: a.tasks}).runner(m.ctx))
	m.mountConfig(a)
	m.beacons.start(m.ctx, a.boot, a.opts.Paths.State, m.addresses)
	m.wg.Go(func() { m.publishSelf(m.ctx, a.opts.Version.Version, a.host) })
	m.wg.Go(func() { m.operations.startOnBoot(m.ctx) })
	a.current.Store(m)
	a.wg.Go(func() { a.watchMembership(m) })
	a.wg.Go(func() { a.watchLeaving(m) })
	return nil
}

// mountConfig shows the configuration as files where this node's agent.json wants it.
func (m *member) mountConfig(a *Agent) {
	shown := configfs.Config{
		Node: m.name, Cluster: m.cluster.Name, Local: a.opts.Paths.localFiles(), Snapshot: func() configfs.Snapshot { return m.mirror.Snapshot() },
		Changer: m.files, Quorate: m.st.Quorate, Online: m.live.Online, Journal: m.journal, Log: m.log.With("part", "files"),
	}
	for _, dir := range a.mounts() {
		m.wg.Go(func() { configfs.Serve(m.ctx, dir, a.opts.Unmount, shown) })
	}
}

// watchMembership notices that the cluster removed this node.
func (a *Agent) watchMembership(m *member) {
	select {
	case <-m.ctx.Done():
		return
	case <-m.st.Done():
	}
	if err := m.st.Err(); errors.Is(err, etcd.ErrRemoved) {
		a.joining.Lock()
		defer a.joining.Unlock()
		if a.current.Load() == m {
			a.dissolve(m, wasRemoved)
		}
	} else if err != nil {
		// Without its store the node cannot renew: the guard does what is needed, and a restart begins anew.
		select {
		case a.fatal <- fmt.Errorf("the store stopped: %w", err):
		default:
		}
	}
}

// dissolve ends a membership for good, unless the agent is ending it already: then the next one does.
func (a *Agent) dissolve(m *member, how outcome) {
	if !a.current.CompareAndSwap(m, nil) {
		return
	}
	m.live.KillAll(context.WithoutCancel(m.ctx))
	m.endLease()
	m.close()
	a.wipeMembership()
	a.noteEnd(how, m.cluster.Name)
}

// outcome says how a membership ended.
type outcome string

const (
	hasLeft    outcome = "left cluster"             // by itself
	wasRemoved outcome = "was removed from cluster" // by another node
)

// noteEnd keeps how the last membership ended, for whoever wonders why this node has none.
func (a *Agent) noteEnd(how outcome, cluster string) {
	a.log.Warn(fmt.Sprintf("this node %s %s", how, cluster))
	line := fmt.Sprintf("%s %s at %s\n", how, cluster, time.Now().UTC().Format("2006-01-02 15:04:05 UTC"))
	if err := sys.WriteFile(a.opts.Paths.former(), []byte(line)); err != nil {
		a.log.Warn("the end of the membership is not noted", "err", err)
	}
}

// former says how the last membership ended, "" if there was none.
func (a *Agent) former() string {
	line, err := os.ReadFile(a.opts.Paths.former())
	if err != nil {
		return ""
	}
	return " (it " + strings.TrimSpace(string(line)) + ")"
}

// stopMember ends the membership's routines at the agent's end; guests run on.
func (a *Agent) stopMember() {
	if m := a.current.Swap(nil); m != nil {
		m.close()
	}
}

// startLease renews the lease until endLease, which waits for the end of the last renewal.
func (m *member) startLease() {
	ctx, cancel := context.WithCancel(context.WithoutCancel(m.ctx))
	var wg sync.WaitGroup
	wg.Go(func() { m.live.Run(ctx) })
	m.endLease = func() { cancel(); wg.Wait() }
}

// close renews the lease until all else has ended: a storage that hangs may hold that up for longer than the lease lasts, and the guests run on.
func (m *member) close() {
	m.cancel()
	for _, s := range m.servers {
		m.endServer(s)
	}
	m.arrivals.wait()
	m.membership.wait()
	m.wg.Wait()
	m.ending.wait()
	m.fencing.wait()
	m.beacons.wait()
	m.starter.wait()
	m.procs.release()
	m.endLease()
	if err := m.st.Close(); err != nil {
		m.log.Warn("store not closed in order", "err", err)
	}
}

// endServer lets requests end for a moment, and then ends them.
func (m *member) endServer(s *http.Server) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.ctx), time.Second)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil {
		_ = s.Close() // whoever still waits sees the connection end
	}
}

// serve opens the API to the members and to who wants to join, on both addresses, and to programs on the node itself, which look for it at localhost.
func (m *member) serve(newServer func() *http.Server) error {
	for _, addr := range append(slices.Clone(m.addresses), netip.AddrFrom4([4]byte{127, 0, 0, 1})) {
		var lc net.ListenConfig
		ln, err := lc.Listen(m.ctx, "tcp", net.JoinHostPort(addr.String(), apiPort))
		if err != nil {
			return fmt.Errorf("serve the API: %w", err)
		}
		m.serveOn(ln, newServer())
	}
	return nil
}

func (m *member) serveOn(ln net.Listener, srv *http.Server) {
	m.servers = append(m.servers, srv)
	m.wg.Go(func() {
		if err := srv.Serve(tls.NewListener(ln, m.server)); !errors.Is(err, http.ErrServerClosed) {
			m.log.Error("the API stopped", "address", ln.Addr(), "err", err)
		}
	})
}

// publishSelf records what this node found out about itself, whenever that differs from its record.
func (m *member) publishSelf(ctx context.Context, version string, host *hostInfo) {
	for ctx.Err() == nil {
		if m.publishOnce(ctx, version, host) {
			return
		}
		sleep(ctx, time.Second)
	}
}

// publishOnce reports whether the record says what it should.
func (m *member) publishOnce(ctx context.Context, version string, host *hostInfo) bool {
	key := model.NodePrefix + m.name
	rec, err := mirror.Read[model.Node](ctx, m.st, key)
	if err != nil || rec.Revision == 0 {
		return false
	}
	n := rec.Value
	n.Version, n.MemberID, n.Level, n.Certificate = version, m.st.MemberID(), ha.Level, m.fingerprint
	host.describe(&n)
	if n.Accel == "" {
		return false // the probe is not done yet
	}
	if n == rec.Value {
		return true
	}
	_, err = m.st.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: rec.Revision}},
		Then: []store.Op{store.Put(key, mustJSON(n))},
	})
	return err == nil
}

func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails on Linux
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[0:4], b[4:6], b[6:8], b[8:10], b[10:])
}
