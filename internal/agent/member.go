package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/events"
	"sauh.dev/sauh/internal/agent/history"
	"sauh.dev/sauh/internal/agent/liveness"
	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
)

// member is all that runs while this node belongs to a cluster. It only makes the parts, starts them and ends them;
// who is given what stands in wire. openMember starts the store and the mirror, activate the rest; close stops
// everything but the guests.
type member struct {
	identity
	log *slog.Logger
	st  memberStore

	// The cluster's state.
	mirror     *mirror.Mirror
	roster     roster
	guestFiles guestFiles
	live       *liveness.Liveness
	journal    *configfs.Journal
	events     *events.Journal
	peers      *peers
	membership *membership
	storages   *storages
	files      *configFiles

	// Running guests.
	views      *views
	tasks      guestTasks
	resources  *resources
	hooks      *hooks
	filter     *cardFilter
	runtime    *vmRuntime
	procs      *procs
	memory     *nodeMemory
	protector  *protector
	volumes    *volumes
	diskOps    *disks.Service
	starter    *starter
	hotplug    *hotplug
	balloons   *balloons
	history    *history.Book
	measures   *measures
	inventory  *inventory
	operations *operations

	// Changing and moving guests.
	creation    *creation
	edits       *edits
	imports     *guestImports
	provisioner *provisioner
	disks       *guestDisks
	replicas    *replicas
	copies      *replication
	leftovers   *leftovers
	lanes       *lanes
	arrivals    *arrivals
	departures  *departures
	// leaving is set while the node leaves the cluster or shuts down: it accepts no migrations then.
	leaving atomic.Bool

	// High availability.
	beacons   *beacons
	health    *nodeHealth
	load      *nodeLoad
	idle      *nodeIdle
	fencing   *fencing
	manager   *haManager
	worker    *haWorker
	ending    *ending
	failovers *failovers
	haFiles   haFiles
	ceph      *cephNode

	roles   api.Backend
	handler http.Handler  // the API with these roles
	kicked  chan struct{} // has an element after something of this node changed that the worker looks at
	quorum  chan struct{} // has an element after the quorum came or went, for the manager
	servers []*http.Server
	own     *certs.Own

	ctx    context.Context //nolint:containedctx // the life of the membership, shorter than the process'
	cancel context.CancelFunc
	wg     sync.WaitGroup
	// endLease ends the renewals, which outlive ctx: see close.
	endLease func()
}

// newMember is a member of which nothing runs and nothing is made yet.
func newMember(id identity, log *slog.Logger) *member {
	m := &member{identity: id, log: log, endLease: func() {}, kicked: make(chan struct{}, 1), quorum: make(chan struct{}, 1)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	return m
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
	id, err := loadIdentity(p, ms)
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
	m.wg.Go(func() { m.leftovers.run(m.ctx) })
	m.wg.Go(func() { m.manager.run(m.ctx) })
	m.wg.Go(func() { m.manager.keepReadable(m.ctx) })
	m.wg.Go(func() { m.worker.run(m.ctx) })
	m.wg.Go(func() { m.watchAble(m.ctx) })
	m.wg.Go(func() { m.fencing.run(m.ctx) })
	m.wg.Go(func() { m.fencing.readmit(m.ctx) })
	m.wg.Go(func() { m.operations.restartCutOff(m.ctx) })
	m.wg.Go(func() { m.health.start(m.ctx) })
	m.wg.Go(func() { m.load.start(m.ctx) })
	m.wg.Go(func() { m.measures.run(m.ctx) })
	m.wg.Go(func() { m.balloons.run(m.ctx) })
	m.wg.Go(func() { m.filter.run(m.ctx) })
	m.wg.Go(func() { m.copies.run(m.ctx) })
	m.wg.Go(func() { m.ceph.run(m.ctx) })
	m.wg.Go(func() { m.ceph.keepKeys(m.ctx) })
	m.wg.Go(func() { m.storages.leaveMounts(m.ctx, m.log) })
	m.wg.Go(func() { m.failovers.run(m.ctx) })
	m.wg.Go(func() { m.idle.start(m.ctx) })
	m.wg.Go(newTaskNews(taskNewsDeps{node: m.name, log: m.log, st: m.st, mirror: m.mirror, tasks: a.tasks}).runner(m.ctx))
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
	m.protector.wait()
	m.procs.release()
	m.endLease()
	if err := m.st.Close(); err != nil {
		m.log.Warn("store not closed in order", "err", err)
	}
}
