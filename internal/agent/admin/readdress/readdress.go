// Package readdress changes the management and cluster addresses of a cluster member.
//
// A node's member.json is the authority on its addresses. A change rewrites that file and restarts the agent, and
// [Service.Run] then brings the certificate, the store's peer URLs and the node record in line. Each step can be
// repeated, and none needs the old addresses: the node reaches the cluster over connections that it opens itself.
// Heartbeats, firewalls and the other nodes' connections follow the record.
//
// Start reading with [Service.ChangeAddresses].
package readdress

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Store is the node's store.
type Store interface {
	store.Store
	Quorate() bool
	Members(ctx context.Context) ([]etcd.Member, error)
	UpdateMember(ctx context.Context, id string, peerURLs []string) error
}

// Machine is the node's network stack.
type Machine interface {
	// Has reports whether an interface has the address.
	Has(addr netip.Addr) bool
	// Reaches reports whether another node answers a connection from one of this node's addresses.
	Reaches(ctx context.Context, from, to netip.Addr) bool
	// Forget stops offering an address to multipath TCP connections.
	Forget(ctx context.Context, addr netip.Addr) error
}

// Deps are the dependencies of [Service].
type Deps struct {
	Node   string
	Paths  nodeconfig.Paths
	Log    *slog.Logger
	Store  Store
	Cache  *storecache.Cache
	Online func(node string) bool
	Tasks  func(ctx context.Context) ([]model.Task, error)
	// Certify makes the node's certificate valid for the addresses, unless it is already.
	Certify func(addresses []string) error
	// Redirect makes the store dial another node at these addresses.
	Redirect func(node string, addresses []string) error
	// CephClients reports whether a guest that started before that time may be connected to Ceph.
	CephClients func(before time.Time) bool
	// Restart restarts the agent, and returns at once.
	Restart func()
	// Machine is nil for the real one.
	Machine Machine
}

// Service implements api.NodeAddresses.
type Service struct {
	Deps

	wake chan struct{}

	mu       sync.Mutex
	pending  []string            // announced by a change that is under way
	switched bool                // the files have new addresses, and the agent has not restarted yet
	moved    map[string][]string // addresses of other nodes that their records lack
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	if d.Machine == nil {
		d.Machine = kernel{}
	}
	return &Service{Deps: d, wake: make(chan struct{}, 1), moved: map[string][]string{}}
}

func (s *Service) roster() state.Roster { return state.Roster{Cache: s.Cache} }

func (s *Service) membership() (*nodeconfig.Membership, error) {
	ms, err := nodeconfig.LoadMembership(s.Paths.Membership())
	if err == nil && ms == nil {
		err = model.Errorf(model.ErrUnavailable, "node %s is joining or leaving the cluster; retry later", s.Node)
	}
	return ms, err
}

// ChangeAddresses implements api.NodeAddresses.
func (s *Service) ChangeAddresses(ctx context.Context, r api.AddressChange) (api.AddressResult, error) {
	ms, err := s.membership()
	if err != nil {
		return api.AddressResult{}, err
	}
	to, err := s.resolve(ms.Node, r)
	if err != nil {
		return api.AddressResult{}, err
	}
	result := api.AddressResult{Mgmt: to.Mgmt, Cluster: to.Cluster}
	if sameAddresses(ms.Node, to) {
		return result, saveConfig(s.Paths.Config, to)
	}
	for _, a := range without(to.Addresses(), ms.Node.Addresses()) {
		if !s.isAssigned(a) {
			return result, model.Errorf(model.ErrInvalid, "no interface of node %s has the address %s; "+
				"assign it first, or replace the old address with `sauh network set` and `sauh network apply`", s.Node,
				a)
		}
	}
	// Skip the checks if the node has already lost an old address: the change can only help, and the node may have no
	// quorum until then.
	if old := without(ms.Node.Addresses(), to.Addresses()); !slices.ContainsFunc(old, s.isUnassigned) {
		if err := s.checkSafe(ctx, old, r.KeepOld); err != nil {
			return result, err
		}
		release, err := s.Announce(ctx, to)
		if err != nil {
			return result, err
		}
		defer release()
		if err := s.probe(ctx, to); err != nil {
			return result, err
		}
	}
	return result, s.Switch(to)
}

// Check returns an error if this node must not give up its addresses for those in r, which need not be assigned yet.
// Otherwise it returns the node with its new addresses.
func (s *Service) Check(ctx context.Context, r api.AddressChange) (model.Node, error) {
	ms, err := s.membership()
	if err != nil {
		return model.Node{}, err
	}
	to, err := s.resolve(ms.Node, r)
	if err != nil {
		return to, err
	}
	return to, s.checkSafe(ctx, without(ms.Node.Addresses(), to.Addresses()), false)
}

// resolve validates a request, and returns n with the requested addresses.
func (s *Service) resolve(n model.Node, r api.AddressChange) (model.Node, error) {
	if r.Mgmt == "" && r.Cluster == "" {
		return n, model.Invalidf("mgmt", "specify a new management address, a new cluster address or both")
	}
	if n.Mgmt == n.Cluster {
		r.Cluster = cmp.Or(r.Cluster, r.Mgmt) // a node with a single network keeps both addresses equal
	}
	var err error
	if n.Mgmt, err = s.validateAddress("mgmt", n.Name, n.Mgmt, r.Mgmt); err == nil {
		n.Cluster, err = s.validateAddress("cluster", n.Name, n.Cluster, r.Cluster)
	}
	return n, err
}

// validateAddress returns the address that replaces old in its canonical form, or old if text is empty or means the
// same.
func (s *Service) validateAddress(param, node, old, text string) (string, error) {
	if text == "" {
		return old, nil
	}
	addr := parse(text)
	switch {
	case !addr.IsValid():
		return "", model.Invalidf(param, "%q is not an IP address; specify it without a prefix length", text)
	case addr == parse(old):
		return old, nil
	case addr.Zone() != "" || !addr.IsGlobalUnicast() && (!addr.IsLoopback() || !parse(old).IsLoopback()):
		return "", model.Invalidf(param, "other nodes cannot connect to %q; use a unicast address of the network", text)
	}
	if err := state.ClusterAddressIn(s.Cache.Snapshot()).CheckFree(addr.String()); err != nil {
		return "", err
	}
	same := func(other string) bool { return parse(other) == addr }
	for _, n := range s.roster().Nodes() {
		switch {
		case n.Name == node:
		case slices.ContainsFunc(n.Addresses(), same):
			return "", model.Errorf(model.ErrExists,
				"%s is an address of node %s; choose another, or change that node's address first", addr, n.Name)
		case slices.ContainsFunc(n.AllAddresses(), same):
			return "", model.Errorf(model.ErrExists, "node %s still uses its former address %s; "+
				"remove the address from its interface, and migrate the guests that it runs on Ceph", n.Name, addr)
		}
	}
	return addr.String(), nil
}

// checkSafe returns an error if a Ceph monitor is bound to an old address that would be removed, or if the agent's
// restart would interrupt a task.
func (s *Service) checkSafe(ctx context.Context, old []string, keepOld bool) error {
	conf, _ := s.Cache.Snapshot().Get(model.ConfigPrefix + daemons.Conf)
	monitors := ceph.Mons(conf.Value)
	for _, a := range old {
		if keepOld || !slices.Contains(monitors, ceph.MonAddress(parse(a))) {
			continue
		}
		remedy := fmt.Sprintf(
			"run `sauh ceph mon destroy --node %[1]s` first, and `sauh ceph mon create --node %[1]s` after the change",
			s.Node,
		)
		if len(monitors) == 1 {
			remedy = "create a monitor on another node and destroy this one first, or keep " + a +
				" assigned and use `sauh node address --keep-old`"
		}
		return model.Errorf(model.ErrBusy, "the Ceph monitor of node %s is bound to %s; %s", s.Node, a, remedy)
	}
	if running := s.runningTasks(ctx); len(running) > 0 {
		return model.Errorf(model.ErrBusy, "the change restarts the agent of node %s, which is running tasks (%s); "+
			"retry when `sauh task list --node %[1]s` shows that they have finished", s.Node,
			strings.Join(running, ", "))
	}
	return nil
}

func (s *Service) runningTasks(ctx context.Context) (types []string) {
	tasks, _ := s.Tasks(ctx) // cannot fail: the list is in memory
	for _, t := range tasks {
		if t.End == 0 && !slices.Contains(types, t.Type) {
			types = append(types, t.Type)
		}
	}
	return types
}

// Announce adds the addresses in the node record to to this node's aliases (its former and upcoming addresses), so that
// the other nodes' firewalls admit them. They remain aliases at least until release is called.
func (s *Service) Announce(ctx context.Context, to model.Node) (release func(), err error) {
	s.mu.Lock()
	busy := s.pending != nil || s.switched
	if !busy {
		s.pending = to.Addresses()
	}
	s.mu.Unlock()
	if busy {
		return nil, s.errChanging()
	}
	release = func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.pending = nil
		s.wakeUp()
	}
	err = s.editRecord(ctx, s.Node, func(n *model.Node) { n.SetAliases(append(n.AllAddresses(), to.Addresses()...)) })
	if err != nil {
		release()
		return nil, err
	}
	return release, nil
}

func (s *Service) errChanging() error {
	return model.Errorf(model.ErrBusy, "node %s is already changing its addresses; retry when that has finished",
		s.Node)
}

// probeTimeout leaves the other nodes time to update their firewalls.
const probeTimeout = 10 * time.Second

// probe returns an error unless each online node answers on at least one network from the addresses of to. One is
// enough, because the nodes move to a new subnet one after the other.
func (s *Service) probe(ctx context.Context, to model.Node) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, n := range s.roster().Nodes() {
		for n.Name != s.Node && s.Online(n.Name) && !s.Machine.Reaches(ctx, parse(to.Cluster), parse(n.Cluster)) &&
			!s.Machine.Reaches(ctx, parse(to.Mgmt), parse(n.Mgmt)) {
			if !wait.Sleep(ctx, retryInterval) {
				return model.Errorf(model.ErrUnavailable, "node %s does not answer connections from %s, "+
					"so nothing was changed; check the prefix length, VLAN and routes of the new addresses", n.Name,
					strings.Join(to.Addresses(), " or "))
			}
		}
	}
	return nil
}

// Switch writes the addresses of to into this node's files. The agent restarts as soon as it runs no task.
func (s *Service) Switch(to model.Node) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.wakeUp() // after a failure, Run restores the certificate
	if s.switched {
		return s.errChanging()
	}
	ms, err := s.membership()
	if err != nil {
		return err
	}
	if err := s.Certify(to.Addresses()); err != nil {
		return err
	}
	if err := saveConfig(s.Paths.Config, to); err != nil {
		return err
	}
	ms.Node.Mgmt, ms.Node.Cluster = to.Mgmt, to.Cluster
	if _, ok := ms.Initial[s.Node]; ok {
		ms.Initial[s.Node] = peerURLs(to)
	}
	if err := nodeconfig.SaveJSON(s.Paths.Membership(), ms); err != nil {
		return err
	}
	s.switched = true
	s.Log.Info("this node has new addresses; restarting the agent", "mgmt", to.Mgmt, "cluster", to.Cluster)
	return nil
}

// RecordMove implements api.NodeAddresses. It records the new addresses of another node, which is unreachable at its
// old ones.
func (s *Service) RecordMove(ctx context.Context, node string, r api.AddressChange) (api.AddressResult, error) {
	n, err := s.roster().Node(node)
	if err != nil {
		return api.AddressResult{}, err
	}
	to, err := s.resolve(n, r)
	if err != nil {
		return api.AddressResult{}, err
	}
	result, quorate := api.AddressResult{Mgmt: to.Mgmt, Cluster: to.Cluster}, s.Store.Quorate()
	if node == s.Node || quorate && s.Online(node) {
		if node != s.Node && sameAddresses(n, to) {
			return result, nil
		}
		return result, model.Errorf(model.ErrInvalid, "node %s is reachable; change its addresses without --moved",
			node)
	}
	s.mu.Lock()
	s.moved[node] = to.Addresses()
	s.mu.Unlock()
	if err := s.Redirect(node, to.Addresses()); err != nil || !quorate {
		result.LocalOnly = true
		return result, err
	}
	return result, s.publish(ctx, to, func(string) bool { return false })
}

// Moved returns the new addresses of unreachable nodes that RecordMove was given, so that the firewall admits them.
func (s *Service) Moved() (addresses []netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, moved := range s.moved {
		if _, err := s.roster().Node(node); err != nil || s.Store.Quorate() && s.Online(node) {
			delete(s.moved, node) // from now on, the node's record in the store has its addresses
			continue
		}
		for _, a := range moved {
			addresses = append(addresses, parse(a))
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return addresses
}

func (s *Service) wakeUp() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *Service) isAssigned(address string) bool   { return s.Machine.Has(parse(address)) }
func (s *Service) isUnassigned(address string) bool { return !s.isAssigned(address) }

// parse returns the zero address for invalid text.
func parse(text string) netip.Addr {
	addr, _ := netip.ParseAddr(text)
	return addr.Unmap()
}

func sameAddresses(a, b model.Node) bool { return a.Mgmt == b.Mgmt && a.Cluster == b.Cluster }

func without(all, some []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(a string) bool { return slices.Contains(some, a) })
}

func peerURLs(n model.Node) []string { return etcd.PeerURLs(n.Addresses(), etcd.DefaultPeerPort) }
