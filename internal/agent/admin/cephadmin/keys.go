package cephadmin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage/rbd"
)

// On a storage of the cluster's own Ceph whose user is daemons.NodeUsers, each node opens its guests' disks as a user of its own, which may use the pools of such storages that the node has, and
// nothing else. So the key of one node can be made void alone. It is with Ceph and on that node, not in the store.
// QEMU gets a narrower key still, see rbd.GuestKey.

// keyTimeout covers several runs of `ceph`, each of which takes seconds on a slow or busy node.
const keyTimeout = time.Minute

// nodeKeys is what is known of these users.
type nodeKeys struct {
	mu      sync.Mutex
	ceph    string   // the fsid of the one that knows this node's; guarded by mu
	rights  []string // that this node's has there. They only grow until the agent's next start: a storage that is tried has its own before it is in storage.cfg; guarded by mu
	members []string // the nodes when others' users were removed last; used by one goroutine
}

// with returns the rights of this node's user in a Ceph together with more, and whether it lacks some. The caller holds mu.
func (k *nodeKeys) with(id string, more []string) (all []string, lacks bool) {
	had := k.rights
	if id != k.ceph {
		had = nil
	}
	all = slices.Concat(had, more)
	slices.Sort(all)
	all = slices.Compact(all)
	return all, len(all) > len(had)
}

// nodeRights are the capabilities that a node's user needs for OSDs and managers. No guest has a disk on a storage that is left out: while one has, nobody can disable a storage, take it from its nodes or have
// it opened by another user.
func nodeRights(all []pveconf.Storage, node string) (out []string) {
	for _, s := range all {
		if !storages.UsesNodeKeys(s) || s.Disable || !s.OnNode(node) {
			continue
		}
		right := "profile rbd pool=" + s.Pool
		if s.Namespace != "" {
			right += " namespace=" + s.Namespace
		}
		out = append(out, right)
	}
	return out
}

// KeepKeys has this node's user fit its storages, and removes those of nodes that are no members any more.
func (c *Service) KeepKeys(ctx context.Context) {
	said := ""
	for ctx.Err() == nil {
		began := time.Now()
		err := c.ownKey(ctx)
		if err == nil {
			err = c.voidKeys(ctx)
		}
		if err == nil {
			said = ""
		} else if err.Error() != said && ctx.Err() == nil {
			said = err.Error()
			c.Log.Warn("cannot update the nodes' Ceph keys for guest disks yet", "err", err)
		}
		state.Rest(ctx, began, cephPace, c.Storages.Timeout())
	}
}

// hasMonitors returns the configuration of a Ceph that can be asked, nil if there is none.
func (c *Service) hasMonitors() []byte {
	conf, _ := c.Mirror.Snapshot().Get(ConfKey)
	if len(ceph.Mons(conf.Value)) == 0 {
		return nil
	}
	return conf.Value
}

// ownKey makes this node's user, or gives it the rights that it needs by now, and those for a storage that is tried.
func (c *Service) ownKey(ctx context.Context, tried ...pveconf.Storage) error {
	conf := c.hasMonitors()
	set, err := c.Storages.Cached()
	if conf == nil || err != nil || c.Roster.IsWitness(c.Node) {
		return err
	}
	c.keys.mu.Lock()
	defer c.keys.mu.Unlock()
	id := ceph.FSID(conf)
	rights, more := c.keys.with(id, nodeRights(slices.Concat(set.All, tried), c.Node))
	if !more {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := c.files(ctx); err != nil { // or another Ceph would be asked
		return err
	}
	user := daemons.NodeUser(c.Node)
	keyring, err := giveKey(ctx, daemons.Ask, user, strings.Join(rights, ", "))
	if err == nil {
		err = daemons.PlaceKey(user, keyring)
	}
	if err == nil {
		c.keys.ceph, c.keys.rights = id, rights
	}
	return err
}

// giveKey has Ceph know a user with these rights alone, and returns its keyring.
func giveKey(ctx context.Context, ask asker, user, rights string) ([]byte, error) {
	name := "client." + user
	answer, err := ask(ctx, "auth", "get-or-create", name) // without rights: one that is there with others would be refused
	if err != nil {
		return nil, err
	}
	if _, err := ask(ctx, "auth", "caps", name, "mon", "profile rbd", "osd", rights, "mgr", rights); err != nil {
		return nil, err
	}
	return daemons.ParseKey(name, answer)
}

// AdmitStorage gives this node's user the rights for a storage that is tried before there is one.
func (c *Service) AdmitStorage(ctx context.Context, s pveconf.Storage) error {
	if !storages.UsesNodeKeys(s) {
		return nil
	}
	if c.hasMonitors() == nil {
		return model.Invalidf("username", "%s refers to the per-node users of the cluster's managed Ceph, which is not set up; run `sauh ceph setup`", daemons.NodeUsers)
	}
	return c.ownKey(ctx, s)
}

// voidKeys has Ceph forget the users of nodes that are no members any more. It looks when the members have changed, and once after the agent's start.
func (c *Service) voidKeys(ctx context.Context) error {
	if c.hasMonitors() == nil {
		return nil
	}
	var now []string
	for _, n := range c.Roster.Nodes() {
		now = append(now, n.Name)
	}
	slices.Sort(now)
	if slices.Equal(now, c.keys.members) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := c.files(ctx); err != nil { // or another Ceph would be asked
		return err
	}
	gone, err := voidOthers(ctx, daemons.Ask, c.members)
	if len(gone) > 0 {
		c.Log.Info("revoked the Ceph keys of nodes that are no longer cluster members", "users", gone)
	}
	if err == nil || errors.Is(err, ceph.ErrNotInstalled) { // nodes that have it do it
		c.keys.members, err = now, nil
	}
	return err
}

// members are the nodes' names as the store has them now: the mirror may not have a new one yet.
func (c *Service) members(ctx context.Context) (all []string, err error) {
	kvs, _, err := c.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return nil, state.WriteError("list the nodes", err)
	}
	for _, kv := range kvs {
		all = append(all, strings.TrimPrefix(kv.Key, model.NodePrefix))
	}
	if !slices.Contains(all, c.Node) { // it has left, and others are not its to judge
		return nil, model.Errorf(model.ErrConflict, "node %s is not a cluster member", c.Node)
	}
	return all, nil
}

// voidOthers removes the users of nodes that are no members, those for their disks included, and returns which.
// It asks for the members last: a user is made later than its node's record.
func voidOthers(ctx context.Context, ask asker, members func(context.Context) ([]string, error)) (gone []string, err error) {
	answer, err := ask(ctx, "auth", "ls")
	if err != nil {
		return nil, err
	}
	var all struct {
		Users []struct{ Entity string } `json:"auth_dump"`
	}
	if err := json.Unmarshal(answer, &all); err != nil {
		return nil, fmt.Errorf("read Ceph users: %w", err)
	}
	nodes, err := members(ctx)
	if err != nil {
		return nil, err
	}
	for _, u := range all.Users {
		user := strings.TrimPrefix(u.Entity, "client.")
		if _, owner, ok := rbd.ParseDiskUser(u.Entity); ok {
			user = owner
		}
		node, ok := strings.CutPrefix(user, daemons.NodeUser(""))
		if !ok || slices.Contains(nodes, node) {
			continue
		}
		if _, err := ask(ctx, "auth", "rm", u.Entity); err != nil {
			return gone, err
		}
		gone = append(gone, u.Entity)
	}
	return gone, nil
}
