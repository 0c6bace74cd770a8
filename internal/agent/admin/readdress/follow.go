package readdress

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	retryInterval = 500 * time.Millisecond
	// aliasPollInterval is how soon the removal of a former address from its interface is noticed. An alias is an
	// address in a node's record other than its two current ones.
	aliasPollInterval = 2 * time.Second
	// restartDelay lets clients read the response, or the end of the task that changed the network, before the agent
	// restarts.
	restartDelay = time.Second
)

// Run adopts addresses that were changed by hand, and keeps the cluster's records of this node's addresses equal to
// member.json, until ctx is done or it has restarted the agent.
func (s *Service) Run(ctx context.Context) {
	changed, stop := s.Cache.Subscribe(model.NodePrefix + s.Node)
	defer stop()
	if err := s.adoptConfig(ctx); err != nil {
		s.Log.Error("cannot change to the addresses in "+s.Paths.Config, "err", err)
	}
	for logged := ""; ctx.Err() == nil; {
		var retry <-chan time.Time
		switch done, err := s.reconcile(ctx); {
		case errors.Is(err, errSwitched):
			s.restartWhenIdle(ctx)
			return
		case err != nil:
			if retry = time.After(retryInterval); err.Error() != logged && ctx.Err() == nil &&
				!errors.Is(err, store.ErrNoQuorum) {
				logged = err.Error()
				s.Log.Warn("cannot record this node's addresses yet", "err", err)
			}
		case !done:
			retry = time.After(aliasPollInterval)
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-s.wake:
		case <-retry:
		}
	}
}

func (s *Service) restartWhenIdle(ctx context.Context) {
	for idle := false; ctx.Err() == nil; wait.Sleep(ctx, restartDelay) {
		wasIdle := idle
		if idle = len(s.runningTasks(ctx)) == 0; idle && wasIdle {
			s.Restart()
			return
		}
	}
}

// adoptConfig switches to the addresses in agent.json if that file was edited and the interfaces have changed
// accordingly. A mere difference is not enough: a node can join with other addresses than those in that file, and a
// link can be down at boot.
func (s *Service) adoptConfig(ctx context.Context) error {
	ms, err := s.membership()
	if err != nil || !modTime(s.Paths.Config).After(modTime(s.Paths.Membership())) {
		return nil //nolint:nilerr // reconcile reports it
	}
	cfg, err := nodeconfig.LoadConfig(s.Paths.Config)
	if err != nil {
		return err
	}
	pick := func(recorded, configured string) string {
		if s.isUnassigned(recorded) && s.isAssigned(configured) {
			return configured
		}
		return recorded
	}
	r := api.AddressChange{Mgmt: pick(ms.Node.Mgmt, cfg.Mgmt), Cluster: pick(ms.Node.Cluster, cfg.Cluster)}
	if r.Mgmt == ms.Node.Mgmt && r.Cluster == ms.Node.Cluster {
		return nil
	}
	_, err = s.ChangeAddresses(ctx, r)
	return err
}

// modTime returns a file's modification time, or the zero time if it is missing.
func modTime(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

var errSwitched = errors.New("the agent must restart")

// certifiedSelf returns this node with the addresses in member.json, and makes its certificate valid for them.
func (s *Service) certifiedSelf() (self model.Node, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.switched {
		return self, errSwitched
	}
	ms, err := s.membership()
	if err != nil {
		return self, err
	}
	return ms.Node, s.Certify(ms.Node.Addresses())
}

// reconcile brings this node's record in line with member.json. It reports whether nothing is left to do or to watch.
func (s *Service) reconcile(ctx context.Context) (done bool, err error) {
	self, err := s.certifiedSelf()
	if err != nil {
		return false, err
	}
	rec, err := s.roster().Node(s.Node)
	if err != nil {
		return true, nil //nolint:nilerr // the node was removed, or its record has not arrived yet
	}
	if sameAddresses(rec, self) && rec.Aliases == "" {
		return true, nil
	}
	// If another node has recorded the address change first, the former addresses are already aliases.
	unassignedAliases := slices.DeleteFunc(strings.Fields(rec.Aliases), s.isAssigned)
	for _, a := range without(append(rec.Addresses(), unassignedAliases...), self.Addresses()) {
		if err := s.Machine.Forget(ctx, parse(a)); err != nil {
			s.Log.Warn("cannot remove a former multipath endpoint", "address", a, "err", err)
		}
	}
	// A Ceph client keeps the address with which it connected, so fencing must still block that one.
	cephClients := s.CephClients(modTime(s.Paths.Membership()))
	unused := func(a string) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return !cephClients && !slices.Contains(s.pending, a) && s.isUnassigned(a)
	}
	if sameAddresses(rec, self) && !slices.ContainsFunc(strings.Fields(rec.Aliases), unused) {
		return false, nil
	}
	return false, s.publish(ctx, self, unused)
}

// publish records the addresses of a node. Its other addresses become aliases unless they are unused. The peer URLs
// come first: a member that is far behind can write nothing until the leader can send it a snapshot.
func (s *Service) publish(ctx context.Context, to model.Node, unused func(alias string) bool) error {
	members, err := s.Store.Members(ctx)
	if err != nil {
		return err
	}
	urls := slices.Sorted(slices.Values(peerURLs(to)))
	for _, m := range members {
		if m.Name == to.Name && !slices.Equal(slices.Sorted(slices.Values(m.PeerURLs)), urls) {
			if err := s.Store.UpdateMember(ctx, m.ID, urls); err != nil {
				return state.WriteError("record the addresses of node "+to.Name, err)
			}
		}
	}
	return s.editRecord(ctx, to.Name, func(n *model.Node) {
		aliases := slices.DeleteFunc(n.AllAddresses(), unused)
		n.Mgmt, n.Cluster = to.Mgmt, to.Cluster
		n.SetAliases(aliases)
	})
}

// editRecord edits a node's record, and returns when this node's cache has the change.
func (s *Service) editRecord(ctx context.Context, node string, edit func(*model.Node)) error {
	key := model.NodePrefix + node
	err := state.EditRecord(ctx, s.Store, "record the addresses of node "+node, key, func(old []byte) ([]byte, error) {
		if old == nil {
			return nil, model.Errorf(model.ErrNotFound, "node %s is no longer in the cluster", node)
		}
		var n model.Node
		if err := json.Unmarshal(old, &n); err != nil {
			return nil, err
		}
		edit(&n)
		return state.MustJSON(n), nil
	})
	if err != nil {
		return err
	}
	return state.AwaitCached(ctx, s.Store, s.Cache, key)
}
