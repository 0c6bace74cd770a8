package agent

import (
	"path/filepath"
	"time"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// wireFencing creates the components that detect and fence failed nodes, and those that report on this one.
func (m *member) wireFencing(a *Agent, times lease.Params) {
	paths := a.opts.Paths
	m.beacons = newBeacons(beaconsDeps{
		node: m.name, log: m.log, mirror: m.mirror, roster: m.roster, procs: m.procs, locks: m.tasks.locks, lease: m.live,
		timeout: lookLimit,
	})
	m.fencing = newFencing(fencingDeps{
		node: m.name, log: m.log, st: m.st, mirror: m.mirror, live: m.live, beacon: m.beacons.heard, quorate: m.st.Quorate,
	})
	m.failovers = newFailovers(failoversDeps{
		node: m.name, log: m.log, st: m.st, mirror: m.mirror, files: m.guestFiles, storages: m.storages,
		quorate: m.st.Quorate, live: m.live, lease: m.live, fencing: m.fencing, tasks: m.tasks, procs: m.procs,
		starter: m.starter, replicas: m.replicas, keeper: m.replicaKeeper(), resources: m.resources,
		takeAfter: times.TakeAfter(), vanish: time.Minute,
	})
	m.health = newNodeHealth(nodeHealthDeps{
		node: m.name, log: m.log, st: m.st, mirror: m.mirror, live: m.live, clock: sys.BootTime, bridge: a.cfg.Bridge,
		run: filepath.Join(paths.Run, "probe"), command: a.opts.Probe, place: m.storages.place,
		mark: m.protector.pillName(m.name), held: m.held, kick: m.kick, retry: retryPace,
		settled: func(id model.VMID, p *process) error { return notMigrating(m.guestFiles, id, p) },
		notes:   panicNotes{paths.qemuRun()}, full: m.views.crowd,
	})
	m.load = newNodeLoad(nodeLoadDeps{
		node: m.name, boot: a.boot, log: m.log, st: m.st, mirror: m.mirror, paths: paths, procs: m.procs,
		machine: sys.Cgroup(paths.CgroupRoot), memory: memory, clock: sys.BootTime, merge: m.memory.merge,
	})
	m.idle = newNodeIdle(nodeIdleDeps{
		node: m.name, boot: a.boot, log: m.log, st: m.st, mirror: m.mirror, procs: m.procs, locks: m.tasks.locks,
	})
}

// held returns why a guest is not expected to respond: it is frozen, or an operation holds its lock.
func (m *member) held(id model.VMID) string {
	if what := m.tasks.locks.holders()[id]; what != "" {
		return what
	}
	if m.procs.frozen(id) {
		return "frozen"
	}
	return ""
}

// wireHA creates the HA manager and worker, and the components that depend on them.
func (m *member) wireHA(a *Agent, times lease.Params) {
	book, params := new(rulebook), haParams(times)
	m.manager = newHaManager(haManagerDeps{
		node: m.name, log: m.log, st: m.st, quorate: m.st.Quorate, mirror: m.mirror, live: m.live, book: book,
		fencing: m.fencing, params: params, kicked: m.quorum,
	})
	m.worker = newHaWorker(haWorkerDeps{
		node: m.name, boot: a.boot, log: m.log, st: m.st, quorate: m.st.Quorate, mirror: m.mirror, files: m.guestFiles,
		lease: m.live, guard: m.live, procs: m.procs, locks: m.tasks.locks, tasks: a.tasks, starter: m.starter,
		protector: m.protector, storages: m.storages, hooks: m.hooks, lanes: m.lanes, moves: m.departures, book: book,
		params: params, kicked: m.kicked, found: m.beacons.found,
	})
	m.operations = newOperations(operationsDeps{
		node: m.name, paths: a.opts.Paths, boot: a.boot, log: m.log, st: m.st, mirror: m.mirror, quorate: m.st.Quorate,
		files: m.guestFiles, resources: m.resources, storages: m.storages, procs: m.procs, tasks: m.tasks, hooks: m.hooks,
		starter: m.starter, awaits: m.worker.awaits,
	})
	m.ending = newEnding(endingDeps{
		ctx: m.ctx, node: m.name, boot: a.boot, log: m.log, st: m.st, mirror: m.mirror, worker: m.worker, procs: m.procs,
		locks: m.tasks.locks, tasks: a.tasks, starter: m.starter, live: m.live, closing: m.leaving.Store, kick: m.kick,
		power: endMachine, rank: m.operations.rank, stop: m.operations.stopAtEnd, goesDown: machineGoesDown,
		patience: standPatience, noteFile: a.opts.Paths.ending(),
	})
	rules := newHaRules(haRulesDeps{st: m.st, mirror: m.mirror, roster: m.roster, known: m.resources.known, view: m.manager.view})
	m.haFiles = haFiles{
		rules:   rules,
		fencing: newHaFencing(haFencingDeps{st: m.st, mirror: m.mirror, roster: m.roster, drivers: m.fencing}),
		resources: newHaResources(haResourcesDeps{
			resources: m.resources, log: m.log, st: m.st, mirror: m.mirror, files: m.guestFiles, storages: m.storages,
			purge: rules.purgeRules,
		}),
	}
}
