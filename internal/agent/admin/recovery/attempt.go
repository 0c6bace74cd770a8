package recovery

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/failover"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/generation"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
)

// Source is a configuration from which a cluster can be rebuilt.
type Source struct {
	Dump    dump.Dump
	Cluster model.Cluster
	CA      certs.Pair
	// formerCA is the CA that signed the certificates of Nodes. It is nil unless CA had to be newly generated.
	formerCA *x509.Certificate
	Nodes    []model.Node // by name

	// factorWarning names the users whose second factors are lost, or is "".
	factorWarning string

	snap       storecache.Snapshot
	generation generation.Generation
}

// NewSource checks that a dump has the records that a cluster needs.
func NewSource(d dump.Dump) (*Source, error) {
	s := &Source{Dump: d}
	unusable := func(what string, err error) error {
		if err == nil {
			err = model.ErrNotFound
		}
		return model.Errorf(model.ErrInvalid, "the configuration is incomplete (%s: %v); "+
			"run `sauh cluster restore` with another backup or snapshot", what, err)
	}
	if d.NoSecrets {
		var err error
		d, s.factorWarning = withLockedFactors(d)
		if s.Dump, s.formerCA, err = withNewSecrets(d, time.Now()); err != nil {
			return nil, unusable("the cluster CA", err)
		}
	}
	s.snap = storecache.SnapshotOf(s.Dump.KVs, d.Revision)
	cluster, err := storecache.Get[model.Cluster](s.snap, model.ClusterKey)
	if s.Cluster = cluster.Value; err != nil || s.Cluster.UUID == "" {
		return nil, unusable("the cluster's record", err)
	}
	cert, _ := s.snap.Get(state.CACertKey)
	key, _ := s.snap.Get(state.CAKeyKey)
	if s.CA, err = certs.ParsePair(cert.Value, key.Value); err != nil {
		return nil, unusable("the cluster CA", err)
	}
	nodes, err := storecache.List[model.Node](s.snap, model.NodePrefix)
	if err != nil || len(nodes) == 0 {
		return nil, unusable("the list of nodes", err)
	}
	for _, name := range slices.Sorted(maps.Keys(nodes)) {
		s.Nodes = append(s.Nodes, nodes[name].Value)
	}
	if s.generation, err = generationIn(s.snap); err != nil {
		return nil, unusable("the generation", err)
	}
	return s, nil
}

// Node returns a node's record.
func (s *Source) Node(name string) (model.Node, bool) {
	i := slices.IndexFunc(s.Nodes, func(n model.Node) bool { return n.Name == name })
	if i < 0 {
		return model.Node{}, false
	}
	return s.Nodes[i], true
}

// Attempt is a recovery or restore that has changed nothing yet. It prepares a new generation of the cluster: a new
// etcd store, in which this node is the only voter.
type Attempt struct {
	*Source
	// Self is this node's record in the new generation.
	Self model.Node
	// Survivors are the other nodes that may be running. All remaining nodes count as lost.
	Survivors []string
	// Restore means that Source is a backup. It may be old, so it does not show which guests run where.
	Restore bool
	// Damaged means that the node's store is damaged. Unless Restore is set, Source is its last saved copy.
	Damaged  bool
	Profile  lease.Params
	Storages *storages.Service
	// Quorate reports whether the node's present store has quorum; nil without a store.
	Quorate func() bool
	// Heartbeat reports whether a node has recently sent a heartbeat; nil without a store.
	Heartbeat func(node string) bool

	// the newest generation that has claimed a shared storage by writing a marker to it
	newestOnStorage generation.Generation
	responses       map[string]Status // the last response of each node
	outdated        bool              // a node that responds has a newer configuration
}

func (a *Attempt) command() string {
	if a.Restore {
		return "sauh cluster restore FILE"
	}
	return "sauh cluster recover"
}

func (a *Attempt) otherNodes() []model.Node {
	return slices.DeleteFunc(slices.Clone(a.Nodes), func(n model.Node) bool { return n.Name == a.Self.Name })
}

func (a *Attempt) lostNodes() []model.Node {
	return slices.DeleteFunc(a.otherNodes(), func(n model.Node) bool { return slices.Contains(a.Survivors, n.Name) })
}

func (a *Attempt) markers() sharedMarkers {
	set, _ := a.Storages.In(a.snap) // without a readable storage.cfg, no guest starts
	return sharedMarkers{a.Cluster.UUID, set}
}

// Plan describes the attempt and checks the network once. Its error is for an invalid request.
func (a *Attempt) Plan(ctx context.Context) (api.RecoveryPlan, error) {
	p := api.RecoveryPlan{
		Cluster: a.Cluster.Name, Node: a.Self.Name, Lost: []string{}, Survivors: append([]string{}, a.Survivors...),
		Guests: a.guests(), Warnings: []string{},
	}
	if a.Restore {
		p.BackupTime = a.Dump.Time
	}
	for _, n := range a.otherNodes() {
		if slices.ContainsFunc(n.Addresses(), func(x string) bool { return slices.Contains(a.Self.Addresses(), x) }) {
			unknown := ""
			if !hasNode(a.Nodes, a.Self.Name) {
				unknown = fmt.Sprintf("the backup has no node %s (it has %s), and ", a.Self.Name, a.nodeNames())
			}
			return p, model.Errorf(model.ErrInvalid, "%sthis machine has an address of node %s; "+
				"restore it as that node with --node-name %[2]s, or correct /etc/sauh/agent.json", unknown, n.Name)
		}
	}
	for _, n := range a.lostNodes() {
		p.Lost = append(p.Lost, n.Name)
	}
	if _, known := a.Node(a.Self.Name); !known {
		p.Warnings = append(p.Warnings, "the backup has no node "+a.Self.Name+", so it is added without guests; "+
			"use --node-name to take the place of another node")
	}
	// CheckLevels fails for nodes that run too old a release of Sauh
	if err := ha.CheckLevels(a.lostNodes()...); err != nil {
		p.Warnings = append(p.Warnings, err.Error()+"; such a node may not notice the recovery and start guests a "+
			"second time, so upgrade Sauh on it before you reconnect it")
	}
	var refusal error
	if p.Reachable, refusal = a.checkNetwork(ctx); refusal != nil {
		p.Refusal = refusal.Error()
	}
	if a.formerCA != nil {
		p.Warnings = append(p.Warnings, withoutSecretsWarning)
		if a.factorWarning != "" {
			p.Warnings = append(p.Warnings, a.factorWarning)
		}
		if len(p.Reachable)+len(a.Survivors) > 0 {
			p.Refusal = "a backup without secrets cannot be restored while other nodes of the cluster remain; run " +
				"`sauh cluster recover` on one of them, or restore a file from `sauh cluster backup` there"
		}
	}
	for _, name := range a.Survivors {
		// An outdated configuration may lack the node. The refusal then says where to recover.
		if name == a.Self.Name || !hasNode(a.Nodes, name) && !a.outdated {
			return p, model.Invalidf("survivors",
				"%q is not another node of cluster %s; this is %s, and the configuration has the nodes %s",
				name, a.Cluster.Name, a.Self.Name, a.nodeNames())
		}
	}
	if _, warning := a.pausedJobs(); warning != "" {
		p.Warnings = append(p.Warnings, warning)
	}
	p.Warnings = append(p.Warnings, a.ageWarnings()...)
	return p, nil
}

func (s *Source) nodeNames() string {
	var names []string
	for _, n := range s.Nodes {
		names = append(names, n.Name)
	}
	return strings.Join(names, ", ")
}

// ageWarnings returns the warnings for a Source that may be out of date.
func (a *Attempt) ageWarnings() (warnings []string) {
	if a.Damaged && !a.Restore {
		warnings = append(warnings, "this node's store is damaged, so the configuration comes from its last "+
			"saved copy and may lack recent changes; see `sauh cluster snapshots`")
	}
	for _, name := range a.Survivors {
		if _, ok := a.responses[name]; !ok {
			warnings = append(warnings,
				"node "+name+" does not respond; if it runs, it will stop its guests on shared storage")
		} else if !a.hasAllChangesOf(name) {
			warnings = append(warnings, "node "+name+" has a different configuration, so it will stop its guests on "+
				"shared storage; to continue with that configuration, run `sauh cluster recover` there instead")
		}
	}
	for _, g := range state.GuestsIn(a.snap) {
		if _, warning := a.withoutReplay(g); warning != "" {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}

// hasAllChangesOf reports whether Source has every change that a survivor has. Otherwise the survivor may run guests
// that Source places on another node.
func (a *Attempt) hasAllChangesOf(survivor string) bool {
	s, ok := a.responses[survivor]
	current := s.Revision <= configRevision(a.snap) || !a.Restore && !s.newerThan(statusOf(a.snap))
	return ok && current && !s.Generation.After(a.generation) && !a.generation.After(s.Generation)
}

// guests predicts what becomes of the other nodes' guests.
func (a *Attempt) guests() []api.RecoveryGuest {
	all := a.markers().set.All
	// If the HA resources or the protection records (which node may run each HA-managed guest) cannot be decoded, HA
	// recovers no guest.
	resources, _ := state.Effective(a.snap, state.HAResourcesKey, pveconf.ParseHAResources)
	protectionRecords, _ := state.ProtectedIn(a.snap)
	states := guest.StatesOf(resources.Value)
	out := []api.RecoveryGuest{}
	for _, g := range state.GuestsIn(a.snap) {
		if g.Node == a.Self.Name {
			continue
		}
		local := failover.LocalDisks(g.Config, all)
		canFailOver := len(local) == 0
		recoveredByHA := canFailOver && (states[g.ID] == pveconf.HAStarted || states[g.ID] == pveconf.HAStopped)
		replicas, _ := failover.ReplicasOf(a.snap, g.ID, g.Node, local, time.Now())
		for _, r := range replicas {
			// HA fails over to a replica only if the writes that it lacks (Lost) are within the job's limit (Bound).
			if !canFailOver && r.Job.Target == a.Self.Name {
				canFailOver, recoveredByHA = true, states[g.ID] == pveconf.HAStarted && r.Lost <= r.Bound &&
					!r.Job.Synchronous
			}
		}
		row := api.RecoveryGuest{VMID: g.ID, Node: g.Node, Outcome: api.GuestCanFailOver}
		row.Name, _ = g.Config.Get("name")
		switch {
		case !canFailOver || g.Err != nil || a.Self.Witness || a.guestsMustWaitFor(g.Node):
			row.Outcome = api.GuestWaitsForNode
		case recoveredByHA && protectionRecords[g.ID].Node == g.Node:
			row.Outcome = api.GuestRecoveredByHA
		}
		out = append(out, row)
	}
	return out
}

// guestsMustWaitFor reports whether a node's guests must wait for that node to return. The new store then has no
// liveness record of the node, so HA cannot fence it and does not recover its guests.
func (a *Attempt) guestsMustWaitFor(node string) bool {
	_, known := a.snap.Get(model.LivePrefix + node)
	return a.Restore || !known || slices.Contains(a.Survivors, node)
}

// checkNetwork returns the nodes that respond, and the reason why the attempt must not continue.
func (a *Attempt) checkNetwork(ctx context.Context) (reachable []string, refusal error) {
	refuse := func(format string, args ...any) {
		if refusal == nil {
			refusal = model.Errorf(model.ErrBusy, format, args...)
		}
	}
	if a.Quorate != nil && a.Quorate() {
		refuse("cluster %s has quorum and needs no recovery; to give up a dead node, "+
			"run `sauh cluster remove NODE --force`",
			a.Cluster.Name)
	}
	nodes := a.otherNodes()
	if n, ok := a.Node(a.Self.Name); ok && !slices.ContainsFunc(n.Addresses(), func(x string) bool {
		return slices.Contains(a.Self.Addresses(), x)
	}) {
		nodes = append(nodes, n) // the machine that this one replaces
	}
	reachable = []string{}
	if a.responses == nil {
		a.responses = map[string]Status{}
	}
	querier := Querier{Cluster: a.Cluster.UUID, CA: cmp.Or(a.formerCA, a.CA.Cert), Slowdown: a.Profile.Slowdown}
	contacts, newest, newestNode := querier.queryAll(ctx, nodes), statusOf(a.snap), ""
	for i := 0; i < len(nodes); i++ {
		name, c := nodes[i].Name, contacts[i]
		if !c.Connected && (a.Heartbeat == nil || !a.Heartbeat(name)) {
			continue
		}
		reachable = append(reachable, name)
		if c.Status != nil {
			a.responses[name] = *c.Status
		}
		switch {
		case c.Status != nil && c.Status.Quorate:
			refuse("cluster %s is working on node %s; repair the connection to that node, or if this node is not a "+
				"member, run `sauh cluster key` there and `sauh cluster join` here", a.Cluster.Name, name)
		case c.Status == nil || name == a.Self.Name:
			refuse("node %s is running; repair the connection to it, or power it off and retry", name)
		case !a.Restore && c.Status.newerThan(newest):
			newest, newestNode = *c.Status, name
			newMembers := slices.DeleteFunc(slices.Clone(newest.Nodes), func(n model.Node) bool {
				return n.Name == a.Self.Name || hasNode(nodes, n.Name)
			})
			nodes, contacts = append(nodes, newMembers...), append(contacts, querier.queryAll(ctx, newMembers)...)
		}
	}
	if a.outdated = newestNode != ""; a.outdated {
		refuse("node %s is running and has a newer configuration; run `%s` there",
			newestNode, recoverCommand(newestNode, newest, append([]string{a.Self.Name}, reachable...)))
	}
	if slices.ContainsFunc(reachable, func(name string) bool { return !slices.Contains(a.Survivors, name) }) {
		names := strings.Join(reachable, ",")
		refuse("other nodes are still running (%s); if the remaining nodes are lost for good, "+
			"run `%s --survivors %[1]s` on this node only, and then join the survivors again", names, a.command())
	}
	return reachable, refusal
}

// recoverCommand returns the command that recovers the cluster on a node, given its status and the running nodes.
func recoverCommand(node string, s Status, running []string) string {
	survivors := slices.DeleteFunc(slices.Sorted(slices.Values(running)), func(name string) bool {
		return name == node || len(s.Nodes) > 0 && !hasNode(s.Nodes, name)
	})
	if len(survivors) == 0 {
		return "sauh cluster recover"
	}
	return "sauh cluster recover --survivors " + strings.Join(survivors, ",")
}

// Observe watches the network and the shared storages, to which running nodes write periodic health probes, for as long
// as a node's lease to run HA-managed guests can last. It fails if a lost node shows any sign of life.
func (a *Attempt) Observe(ctx context.Context, logf guest.Logf) error {
	b := a.markers()
	readHealthMarkers := func(name string) (map[string][]byte, error) { return b.read(ctx, name, healthGroup) }
	logf("checking for %s that the lost nodes stay unresponsive", a.Profile.TakeoverDelay().Round(time.Second))
	// TakeOver later reports the storages that do not respond
	before, _ := forEachParallel(b.storageNames(), readHealthMarkers)
	for end, last := time.Now().Add(a.Profile.TakeoverDelay()), false; !last; {
		last = time.Now().After(end)
		if _, err := a.checkNetwork(ctx); err != nil {
			return err
		}
		if !wait.Sleep(ctx, a.Profile.Renew) {
			return ctx.Err()
		}
	}
	responding := slices.Sorted(maps.Keys(before))
	after, _ := forEachParallel(responding, readHealthMarkers)
	claims, _ := forEachParallel(responding, func(name string) ([]generation.Marker, error) {
		return b.claims(ctx, name)
	})
	unresponsive := a.lostNodes()
	if a.Quorate == nil {
		// without a store, this machine runs no storage probes, so a probe under its name comes from another machine
		unresponsive = append(unresponsive, a.Self)
	}
	for _, name := range responding {
		for _, n := range unresponsive {
			probe := healthGroup + b.nameOf(n.Name)
			if now, ok := after[name][probe]; ok && !bytes.Equal(now, before[name][probe]) {
				return model.Errorf(model.ErrBusy, "node %s is running: it cannot be reached, "+
					"but still writes to storage %s; repair the network, or power the node off and retry", n.Name, name)
			}
		}
		for _, m := range claims[name] {
			if m.After(a.newestOnStorage) {
				a.newestOnStorage = m.Generation
			}
		}
	}
	if !a.Restore && a.newestOnStorage.After(a.generation) {
		return model.Errorf(model.ErrConflict, "cluster %s was already recovered on node %s; "+
			"run `sauh cluster key` there, and `sauh cluster join` on this node", a.Cluster.Name,
			a.newestOnStorage.Node)
	}
	return nil
}
