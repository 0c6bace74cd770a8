package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/node/banner"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/vnet"
)

// Version implements api.Cluster.
func (a *Agent) Version() model.Version { return a.Opts.Version }

// Info implements api.Cluster.
func (a *Agent) Info(ctx context.Context) (api.NodeInfo, error) {
	info, err := a.Host.Info()
	if err != nil {
		return info, err
	}
	info.Node, info.Version, info.AgentPID = a.nodeName(), a.Opts.Version.Version, os.Getpid()
	if m := a.Current.Load(); m != nil {
		info.ClusterMember = true
		info.Store = m.storeStatus(a.Opts.Paths)
		info.Guard = guardStatus(m.Liveness.Status())
		info.CommonCPU = m.Roster.CommonCPU(info.Accel)
		info.CommonLevel = cpu.Level(info.CommonCPU)
	} else {
		info.Guard = a.queryGuard(ctx)
		if b, err := a.banner(); err == nil && b.Cluster == "" {
			info.Standalone = &api.StandaloneInfo{
				URL: b.URL, Fingerprint: banner.Fingerprint(b.Cert), Former: string(a.formerOutcome()),
				Unavailable: b.Unavailable,
			}
		}
	}
	return info, nil
}

// queryGuard queries the guard (the node's self-fencing daemon) directly, for a node that is not a member and so has no
// cached status.
func (a *Agent) queryGuard(ctx context.Context) api.GuardStatus {
	ctx, cancel := context.WithTimeout(ctx, guardTimeout)
	defer cancel()
	return guardStatus(guard.New(a.Opts.Paths.GuardSocket()).Status(ctx))
}

// guardTimeout bounds a user's wait for the guard, which normally responds within microseconds.
const guardTimeout = time.Second

// guardStatus converts the guard's status for the API.
func guardStatus(s guard.Status, err error) api.GuardStatus {
	if err != nil {
		return api.GuardStatus{Watchdog: err.Error()}
	}
	out := api.GuardStatus{
		Connected: true, Epoch: s.Epoch, LeaseMS: s.LeftMS, WatchdogSec: int(s.TimeoutS),
		Watchdog: strings.TrimSpace(s.Watchdog + " " + s.Identity + " (" + s.Grade + ")"),
	}
	for _, g := range s.Groups {
		if g.State != lease.Running {
			out.Frozen = append(out.Frozen, g.Name)
		}
	}
	return out
}

// Nodes implements api.Cluster.
func (a *Agent) Nodes(context.Context) ([]model.Node, error) {
	m, err := a.member()
	if err != nil {
		return nil, err
	}
	return m.Roster.Nodes(), nil
}

// Status implements api.Cluster. It works without quorum.
func (a *Agent) Status(ctx context.Context) (api.ClusterStatus, error) {
	m, err := a.member()
	if err != nil {
		return api.ClusterStatus{}, err
	}
	snap := m.Cache.Snapshot()
	manager, _ := storecache.Get[model.Manager](snap, model.ManagerKey) // an invalid record is not shown
	s := api.ClusterStatus{
		Name: m.Cluster.Name, UUID: m.Cluster.UUID, Local: m.Name, Quorate: m.Store.Quorate(),
		Leader: m.Store.LeaderName(), Manager: manager.Value.Node, ConfigVersion: configVersion(snap),
	}
	nodes := m.Roster.Nodes()
	for _, n := range nodes {
		row := api.NodeStatus{Node: n}
		if l, err := storecache.Get[model.Live](snap, model.LivePrefix+n.Name); err == nil && l.Revision != 0 {
			row.Epoch, row.Fenced = l.Value.Epoch, l.Value.Fenced
			row.Online = n.Name == m.Name || m.Liveness.Online(n.Name)
			if row.Online {
				row.OnlineSince = l.Value.Online
			}
		}
		s.ExpectedVotes += n.Votes
		if row.Online {
			s.TotalVotes += m.votesOf(n)
		}
		s.Nodes = append(s.Nodes, row)
	}
	m.addDeparting(ctx, &s, nodes)
	return s, nil
}

// addDeparting adds the departing voters to s, and sets the quorum. These are etcd members whose node record has
// already been deleted. A node without its own etcd member needs a request to list them, and sends it only if the
// cluster is quorate although the known online votes are not a majority.
func (m *Member) addDeparting(ctx context.Context, s *api.ClusterStatus, nodes []model.Node) {
	if m.Store.MemberID() != "" || s.Quorate && s.TotalVotes <= s.ExpectedVotes/2 {
		s.Departing = m.Membership.Departing(ctx, nodes)
	}
	s.ExpectedVotes += len(s.Departing)
	s.Quorum = s.ExpectedVotes/2 + 1
	// departing voters have no lease that shows them online, but enough of them must be running to reach the quorum
	if s.Quorate {
		s.TotalVotes += min(max(s.Quorum-s.TotalVotes, 0), len(s.Departing))
	}
}

// responds reports whether another node's agent responds now.
func (l *clusterLayer) responds(ctx context.Context, node string) bool {
	_, err := l.Peers.Call[int64](ctx, node, clockPath, struct{}{})
	return err == nil
}

// Create implements api.Cluster.
func (a *Agent) Create(ctx context.Context, r api.CreateClusterRequest) error {
	a.membershipMu.Lock()
	defer a.membershipMu.Unlock()
	if err := a.refuseIfMember(); err != nil {
		return err
	}
	if err := model.ValidateClusterName(r.Name); err != nil {
		return err
	}
	if _, err := lease.Profile(r.HAProfile); err != nil {
		return err
	}
	node, err := a.selfNode(ctx, r.NodeName, r.Mgmt, r.Cluster)
	if err != nil {
		return err
	}
	node.ID, node.Votes = 1, 1
	now := time.Now()
	cluster := model.Cluster{Name: r.Name, UUID: uuid.New().String(), Created: now.Unix(), HAProfile: r.HAProfile}
	ca, err := certs.NewCA(r.Name, now)
	if err != nil {
		return fmt.Errorf("create the cluster CA: %w", err)
	}
	undo := a.wipeMembership
	defer func() {
		if undo != nil {
			undo()
		}
	}()
	if err := a.issueOwnCert(ca, node, now); err != nil {
		return err
	}
	cert, err := certs.LoadCert(a.Opts.Paths.NodeCert())
	if err != nil {
		return err
	}
	node.PublicKey, node.Certificate = certs.KeyID(cert), certs.Fingerprint(cert)
	ms := &nodeconfig.Membership{
		Node: node, Cluster: cluster, Initial: map[string][]string{node.Name: membership.PeerURLs(node)},
	}
	m, err := a.openMember(ctx, ms)
	if err != nil {
		return fmt.Errorf("start the cluster: %w", err)
	}
	if err := m.Membership.Bootstrap(ctx, cluster, node, ca, a.Cfg.InitialStorages()...); err != nil {
		m.Close()
		return fmt.Errorf("write the initial records: %w", err)
	}
	if err := m.Membership.CatchUp(ctx); err != nil {
		m.Close()
		return err
	}
	ms.Existing = true
	if err := nodeconfig.SaveJSON(a.Opts.Paths.Membership(), ms); err != nil {
		m.Close()
		return err
	}
	if err := a.activate(m); err != nil {
		return err
	}
	undo = nil
	return nil
}

// Key implements api.Cluster.
func (a *Agent) Key(ctx context.Context, valid time.Duration) (api.JoinKey, error) {
	m, err := a.member()
	if err != nil {
		return api.JoinKey{}, err
	}
	return m.Membership.NewJoinKey(ctx, valid)
}

// Remove implements api.Cluster.
func (a *Agent) Remove(ctx context.Context, node string) error {
	m, err := a.member()
	if err != nil {
		return err
	}
	if node == m.Name {
		return model.Invalidf("node", "%s is the local node; use `sauh cluster leave`", node)
	}
	if _, err := m.Roster.Node(node); err != nil {
		// An earlier attempt may have deleted the node's records, but not yet its etcd member.
		if id, merr := m.Membership.MemberID(ctx, node); merr != nil || id == "" {
			return err
		}
	}
	if m.Liveness.Online(node) {
		return membership.OnlineError(node)
	}
	if err := m.Membership.DropNode(ctx, node); err != nil {
		return err
	}
	if err := m.Removal.CleanUp(ctx, node); err != nil {
		m.Log.Warn("the node was removed, but some of its state remains", "node", node, "err", err)
	}
	return nil
}

func (a *Agent) refuseIfMember() error {
	if m := a.Current.Load(); m != nil {
		return m.alreadyMemberError()
	}
	return a.refuseWhileStarting() // otherwise the store of a membership that is about to start would be wiped
}

// selfNode describes this machine as a node.
func (a *Agent) selfNode(ctx context.Context, name, mgmt, cluster string) (model.Node, error) {
	n := model.Node{
		Name: a.Cfg.Node, Mgmt: a.Cfg.Mgmt, Cluster: a.Cfg.Cluster, Joined: time.Now().Unix(),
		Version: a.Opts.Version.Build(),
	}
	n.Level = ha.Level
	if name != "" {
		n.Name = name
	}
	if mgmt != "" {
		n.Mgmt = mgmt
	}
	if cluster != "" {
		n.Cluster = cluster
	}
	if err := model.ValidateNodeName(n.Name); err != nil {
		return n, err
	}
	for param, addr := range map[string]string{"mgmt": n.Mgmt, "cluster": n.Cluster} {
		if net.ParseIP(addr) == nil {
			return n, model.Invalidf(param, "%q is not an IP address", addr)
		}
		if err := checkLocalAddress(ctx, addr); err != nil {
			return n, model.Invalidf(param,
				"%s is not an address of this host; configure it on an interface first, or correct %s",
				addr, a.Opts.Paths.Config)
		}
	}
	a.Host.Describe(&n)
	return n, nil
}

func checkLocalAddress(ctx context.Context, addr string) error {
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "tcp", net.JoinHostPort(addr, "0"))
	if err != nil {
		return err
	}
	return ln.Close()
}

// issueOwnCert writes the certificates of a node that holds the CA.
func (a *Agent) issueOwnCert(ca certs.Pair, n model.Node, now time.Time) error {
	pair, err := ca.Issue(n.Name, []string{n.Mgmt, n.Cluster}, now)
	if err != nil {
		return fmt.Errorf("issue the certificate of %s: %w", n.Name, err)
	}
	return a.saveCerts(pair, ca.Cert)
}

func (a *Agent) saveCerts(pair certs.Pair, ca *x509.Certificate) error {
	p := a.Opts.Paths
	if err := os.MkdirAll(filepath.Dir(p.CACert()), 0o700); err != nil {
		return fmt.Errorf("certificate directory: %w", err)
	}
	return errors.Join(pair.Save(p.NodeCert(), p.NodeKey()), sys.WriteFile(p.CACert(), certs.EncodeCert(ca)))
}

// wipeMembership removes all local state of the membership.
func (a *Agent) wipeMembership() {
	p := a.Opts.Paths
	for _, path := range []string{
		p.Membership(), p.StoreData(), p.StoreData() + hybrid.DamagedSuffix, p.Nodes(), filepath.Dir(p.CACert()),
		p.ShutdownState(), p.Histories(), p.LocalFiles(), p.Leftovers(), p.NewVolumes(), p.Logouts(),
	} {
		if err := os.RemoveAll(path); err != nil {
			a.Log.Error("cannot delete membership data", "path", path, "err", err)
		}
	}
	// Without the cluster's configuration, these rules could no longer be changed.
	if err := network.ClearNodeFilter(context.Background()); err != nil {
		a.Log.Error("cannot remove the node's firewall rules", "err", err)
	}
	for _, err := range networkHost(p).Set(context.Background(), vnet.Spec{}) {
		a.Log.Error("cannot remove the guest networks", "err", err)
	}
}

// configVersion returns the highest revision of a configuration file.
func configVersion(s storecache.Snapshot) int64 {
	var v int64
	for kv := range s.All(model.ConfigPrefix) {
		v = max(v, kv.ModRevision)
	}
	return v
}

// notInClusterError returns the error for a node without a membership. It says how the last membership ended, and what
// to do.
func (a *Agent) notInClusterError() error {
	advice := "create one with `sauh cluster create NAME`, or join one with `sauh cluster join KEY`"
	former := ""
	end := a.formerOutcome()
	if end != "" {
		former = " (it " + string(end) + ")"
	}
	if end.Involuntary() {
		advice = "run `sauh cluster key` on a node of that cluster, and `sauh cluster join KEY` here"
	}
	return model.Errorf(model.ErrUnavailable, "this node is not in a cluster%s; %s", former, advice)
}

// alreadyMemberError is the error for a create or join on a member.
func (m *Member) alreadyMemberError() error {
	advice := "run `sauh cluster leave` first"
	if len(m.Roster.Nodes()) == 1 {
		advice = "it is the only node, so delete that cluster first with `sauh cluster destroy " + m.Cluster.Name + "`"
	}
	return model.Errorf(model.ErrExists, "this node is already a member of cluster %s as %s; %s",
		m.Cluster.Name, m.Name, advice)
}
