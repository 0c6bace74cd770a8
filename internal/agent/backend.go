package agent

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/openid"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// guests implements api.Guests.
type guests struct {
	*inventory
	*provisioner
	*departures
}

// backend assigns a component to each role of the API.
func (m *member) backend(a *Agent, times lease.Params) api.Backend {
	files, seen := m.haFiles, sight{m.name, haParams(times), m.manager.view}
	nodes := newHaNodes(haNodesDeps{
		st: m.st, roster: m.roster, end: m.ending.EndNode, drain: m.ending.DrainNode, racked: m.ceph.labelled,
	})
	return api.Backend{
		Cluster:      a,
		Follow:       m.tasks.follow,
		Tasks:        a.tasks,
		Peers:        m.peers,
		ReadOnly:     m.membership.standing,
		Events:       m.events,
		Access:       newAccounts(accountsDeps{st: m.st, mirror: m.mirror}),
		OpenID:       openid.New(),
		Login:        func(user string) (api.Terminal, error) { return sys.Login(user) },
		Surroundings: surroundings{a.opts.Paths, m.own},
		Notes:        newNodeNotes(nodeNotesDeps{node: m.name, st: m.st, mirror: m.mirror}),
		Measurements: m.measures,
		Doctor:       &checkup{look: func(ctx context.Context) core.Node { return m.examine(ctx, a, m.storages, m.peers) }},

		Guests:    guests{m.inventory, m.provisioner, m.departures},
		Power:     m.operations,
		Import:    m.imports,
		Edits:     m.edits,
		Snapshots: m.disks,
		Disks:     m.disks,
		Firewalls: firewalls{m.files},
		Monitor:   newMonitors(monitorsDeps{files: m.guestFiles, procs: m.procs, locks: m.tasks.locks}),
		CloudInit: newCloudInits(cloudInitsDeps{files: m.guestFiles, procs: m.procs}),
		Agent: newGuestAgents(guestAgentsDeps{
			files: m.guestFiles, procs: m.procs, leaveStopped: m.operations.leaveStopped, log: m.log,
		}),

		Storages:     m.storages,
		Files:        newStorageFiles(storageFilesDeps{storages: m.storages, tasks: a.tasks}),
		Ceph:         m.ceph,
		CephNode:     m.ceph,
		Replications: m.copies,
		Failovers:    m.failovers,

		HA: haView{files.resources, newHaStatus(haStatusDeps{
			sight: seen, mirror: m.mirror, roster: m.roster, live: m.live, quorate: m.st.Quorate, beacons: m.beacons,
			configured: files.resources, methods: files.fencing.methodsOf,
		})},
		Rules:    files.rules,
		Fencing:  files.fencing,
		Alarms:   m.beacons,
		Nodes:    nodes,
		Services: newHaServices(haServicesDeps{resources: m.resources, st: m.st, roster: m.roster, sight: seen}),
		Options:  newHaOptions(haOptionsDeps{st: m.st, mirror: m.mirror, roster: m.roster}),
		Emptying: newEmptying(emptyingDeps{
			node: m.name, roster: m.roster, live: m.live, locks: m.tasks.locks, lanes: m.lanes, procs: m.procs,
			moves: m.departures, tasks: a.tasks, picture: seen.picture, managed: m.worker.resources, maintain: nodes.Maintenance,
		}),
	}
}

// registerPeers assigns a component to each request that other nodes send.
func (m *member) registerPeers() {
	answer(m.peers, joinPath, func(ctx context.Context, _ string, r joinRequest) (joinReply, error) {
		return m.membership.admit(ctx, r, time.Now())
	})
	answer(m.peers, "peer/"+clockPath, func(context.Context, string, struct{}) (int64, error) { return time.Now().UnixNano(), nil })
	answer(m.peers, "peer/migrate/history", m.measures.takeHistory)
	answer(m.peers, "peer/guests", func(ctx context.Context, _ string, _ struct{}) ([]model.Guest, error) {
		return m.inventory.ListLocal(ctx)
	})
	m.arrivals.register(m.peers)
	m.replicas.register(m.peers)
	m.files.register(m.peers)
}
