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

// On a storage of the managed Ceph whose user is daemons.NodeUsers, each node connects as its own Ceph user, which may
// use only the pools of that node's storages. One node's key can thus be revoked without affecting the others. The key
// exists only in Ceph and on that node, not in the store. QEMU gets an even narrower key; see rbd.GuestKey.

// keyTimeout covers several runs of `ceph`, each of which takes seconds on a slow or busy node.
const keyTimeout = time.Minute

// nodeKeys caches the state of these users.
type nodeKeys struct {
	mu   sync.Mutex
	fsid string // FSID of the cluster that has this node's user; guarded by mu
	// caps are that user's capabilities, guarded by mu. They only grow until the agent restarts, because a new storage
	// needs its capabilities for the check that precedes its entry in storage.cfg.
	caps    []string
	members []string // the members at the last revocation; used by one goroutine
}

// mergeCaps returns the user's capabilities in the Ceph cluster with the FSID id, plus more, and whether any of them is
// new. The caller holds mu.
func (k *nodeKeys) mergeCaps(id string, more []string) (all []string, added bool) {
	had := k.caps
	if id != k.fsid {
		had = nil
	}
	all = slices.Concat(had, more)
	slices.Sort(all)
	all = slices.Compact(all)
	return all, len(all) > len(had)
}

// nodeCaps returns the OSD and manager capabilities that a node's user needs. It skips storages that are disabled, not
// on the node, or use another Ceph user. No guest has a disk on those, because a storage that is in use cannot be
// changed that way.
func nodeCaps(all []pveconf.Storage, node string) (out []string) {
	for _, s := range all {
		if !storages.UsesNodeKeys(s) || s.Disable || !s.OnNode(node) {
			continue
		}
		capability := "profile rbd pool=" + s.Pool
		if s.Namespace != "" {
			capability += " namespace=" + s.Namespace
		}
		out = append(out, capability)
	}
	return out
}

// MaintainKeys keeps the capabilities of this node's user in line with its storages, and removes the users of former
// members.
func (c *Service) MaintainKeys(ctx context.Context) {
	lastLogged := ""
	for ctx.Err() == nil {
		began := time.Now()
		err := c.ensureOwnKey(ctx)
		if err == nil {
			err = c.revokeKeys(ctx)
		}
		if err == nil {
			lastLogged = ""
		} else if err.Error() != lastLogged && ctx.Err() == nil {
			lastLogged = err.Error()
			c.Log.Warn("cannot update the nodes' Ceph keys for guest disks yet", "err", err)
		}
		state.SleepAfterAttempt(ctx, began, reconcileInterval, c.Storages.Timeout())
	}
}

// activeConf returns ceph.conf if it lists a monitor, and otherwise nil.
func (c *Service) activeConf() []byte {
	conf, _ := c.Cache.Snapshot().Get(ConfKey)
	if len(ceph.Mons(conf.Value)) == 0 {
		return nil
	}
	return conf.Value
}

// ensureOwnKey creates this node's user or extends its capabilities, including those for storages that are being added.
func (c *Service) ensureOwnKey(ctx context.Context, adding ...pveconf.Storage) error {
	conf := c.activeConf()
	set, err := c.Storages.Cached()
	if conf == nil || err != nil || c.Roster.IsWitness(c.Node) {
		return err
	}
	c.keys.mu.Lock()
	defer c.keys.mu.Unlock()
	id := ceph.FSID(conf)
	caps, added := c.keys.mergeCaps(id, nodeCaps(slices.Concat(set.All, adding), c.Node))
	if !added {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := c.files(ctx); err != nil { // otherwise the command could reach another Ceph cluster
		return err
	}
	user := daemons.NodeUser(c.Node)
	keyring, err := ensureUser(ctx, daemons.Ask, user, strings.Join(caps, ", "))
	if err == nil {
		err = daemons.WriteKeyring(user, keyring)
	}
	if err == nil {
		c.keys.fsid, c.keys.caps = id, caps
	}
	return err
}

// ensureUser creates a user, sets exactly these capabilities, and returns its keyring.
func ensureUser(ctx context.Context, runCeph cephRunner, user, caps string) ([]byte, error) {
	name := "client." + user
	// Pass no capabilities: Ceph would reject the command for an existing user that has others.
	output, err := runCeph(ctx, "auth", "get-or-create", name)
	if err != nil {
		return nil, err
	}
	if _, err := runCeph(ctx, "auth", "caps", name, "mon", "profile rbd", "osd", caps, "mgr", caps); err != nil {
		return nil, err
	}
	return daemons.ParseKey(name, output)
}

// AdmitStorage gives this node's user access to a storage that is not in storage.cfg yet.
func (c *Service) AdmitStorage(ctx context.Context, s pveconf.Storage) error {
	if !storages.UsesNodeKeys(s) {
		return nil
	}
	if c.activeConf() == nil {
		return model.Invalidf("username",
			"%s refers to the per-node users of the cluster's managed Ceph, which is not set up; run `sauh ceph setup`",
			daemons.NodeUsers)
	}
	return c.ensureOwnKey(ctx, s)
}

// revokeKeys removes the Ceph users of former members. It acts when the membership has changed, and once after the
// agent starts.
func (c *Service) revokeKeys(ctx context.Context) error {
	if c.activeConf() == nil {
		return nil
	}
	var current []string
	for _, n := range c.Roster.Nodes() {
		current = append(current, n.Name)
	}
	slices.Sort(current)
	if slices.Equal(current, c.keys.members) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, keyTimeout)
	defer cancel()
	if _, err := c.files(ctx); err != nil { // otherwise the command could reach another Ceph cluster
		return err
	}
	removed, err := removeFormerUsers(ctx, daemons.Ask, c.members)
	if len(removed) > 0 {
		c.Log.Info("revoked the Ceph keys of nodes that are no longer cluster members", "users", removed)
	}
	if err == nil || errors.Is(err, ceph.ErrNotInstalled) { // a node without Ceph leaves the revocation to the others
		c.keys.members, err = current, nil
	}
	return err
}

// members reads the node names from the store, because the cache may lack a new member.
func (c *Service) members(ctx context.Context) (all []string, err error) {
	kvs, _, err := c.Store.List(ctx, model.NodePrefix, store.Linearizable)
	if err != nil {
		return nil, state.WriteError("list the nodes", err)
	}
	for _, kv := range kvs {
		all = append(all, strings.TrimPrefix(kv.Key, model.NodePrefix))
	}
	if !slices.Contains(all, c.Node) { // a removed node must not revoke others' keys
		return nil, model.Errorf(model.ErrConflict, "node %s is not a cluster member", c.Node)
	}
	return all, nil
}

// removeFormerUsers removes the node and disk users of former members, and returns them. It reads the members last,
// because a node's record is created before its user.
func removeFormerUsers(
	ctx context.Context, runCeph cephRunner, members func(context.Context) ([]string, error),
) (removed []string, err error) {
	output, err := runCeph(ctx, "auth", "ls")
	if err != nil {
		return nil, err
	}
	var all struct {
		Users []struct{ Entity string } `json:"auth_dump"`
	}
	if err := json.Unmarshal(output, &all); err != nil {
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
		if _, err := runCeph(ctx, "auth", "rm", u.Entity); err != nil {
			return removed, err
		}
		removed = append(removed, u.Entity)
	}
	return removed, nil
}
