package agent

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/mirror"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// The cluster's files of Ceph in the store, where Proxmox VE has them: ceph.conf, and the keyrings in priv.
const (
	cephConfKey  = model.ConfigPrefix + daemons.Conf
	cephPriv     = model.ConfigPrefix + "priv/"
	cephMonKey   = cephPriv + daemons.MonKeyring
	cephAdminKey = cephPriv + "ceph.client.admin.keyring"
)

const (
	// cephPace is how soon a changed file and a daemon that ended are noticed.
	cephPace = 2 * time.Second
	// cephPatience bounds what is made or removed: several times what it takes on a machine with too much to do.
	cephPatience = 3 * time.Minute
)

// cephNodeDeps are the dependencies of [cephNode].
type cephNodeDeps struct {
	node     string
	roster   roster
	log      *slog.Logger
	st       store.Store
	mirror   *mirror.Mirror
	tasks    *task.List
	storages *storages
	keeper   *daemons.Keeper
	fencing  *haFencing
}

// cephNode is this node's part of the cluster's Ceph; it implements api.Ceph and api.CephNode.
type cephNode struct {
	cephNodeDeps

	keys nodeKeys

	mu     sync.Mutex
	placed int64 // the store's revision of what is in /etc/ceph; guarded by mu
}

// newCephNode returns a new [cephNode]. It starts nothing.
func newCephNode(d cephNodeDeps) *cephNode {
	return &cephNode{cephNodeDeps: d}
}

// place writes the files as they were at a revision, unless a later one is there: the mirror may be behind.
func (c *cephNode) place(files map[string][]byte, revision int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if revision < c.placed {
		return nil
	}
	c.placed = revision
	return daemons.Place(files)
}

// run keeps files and daemons of this node as the store and the records say.
func (c *cephNode) run(ctx context.Context) {
	said := ""
	for ctx.Err() == nil {
		files := map[string][]byte{}
		snapshot := c.mirror.Snapshot()
		if kv, ok := snapshot.Get(cephConfKey); ok {
			files[daemons.Conf] = kv.Value
			for kv := range snapshot.All(cephPriv + "ceph.") {
				files[strings.TrimPrefix(kv.Key, cephPriv)] = kv.Value
			}
			if err := c.place(files, snapshot.Revision()); err == nil {
				c.keeper.Ensure(ctx)
				said = ""
			} else if err.Error() != said {
				said = err.Error()
				c.log.Error("this node is no part of the cluster's Ceph", "err", err)
			}
		}
		sleep(ctx, cephPace)
	}
}

// files are those of the store now, by the name that they have in /etc/ceph. They are there when it returns.
func (c *cephNode) files(ctx context.Context) (map[string][]byte, error) {
	conf, err := read(ctx, c.st, cephConfKey)
	if err != nil {
		return nil, writeError("read ceph.conf", err)
	}
	if conf.ModRevision == 0 {
		return nil, model.Errorf(model.ErrNotFound, "this cluster has no Ceph of its own yet: `sauh ceph setup` makes one, and `sauh ceph init` begins one by hand")
	}
	keyrings, revision, err := c.st.List(ctx, cephPriv+"ceph.", store.Linearizable)
	if err != nil {
		return nil, writeError("read Ceph's keyrings", err)
	}
	files := map[string][]byte{daemons.Conf: conf.Value}
	for _, kv := range keyrings {
		files[strings.TrimPrefix(kv.Key, cephPriv)] = kv.Value
	}
	return files, c.place(files, max(revision, conf.ModRevision))
}

// InitCeph implements api.CephNode.
func (c *cephNode) InitCeph(ctx context.Context, r api.CephInit) error {
	if err := daemons.Installed(); err != nil {
		return model.Errorf(model.ErrUnavailable, "%v", err)
	}
	public, err := c.network(r.Network, "network")
	if err != nil {
		return err
	}
	private := public
	if r.ClusterNetwork != "" {
		if private, err = c.network(r.ClusterNetwork, "cluster-network"); err != nil {
			return err
		}
	}
	if r.MinSize > r.Size {
		return model.Invalidf("min_size", "%d copies are never there where data has %d: choose at most that", r.MinSize, r.Size)
	}
	conf := ceph.Shared{FSID: ceph.NewUUID(), Public: public, Private: private, Size: r.Size, MinSize: r.MinSize, Small: r.Small}
	mon, admin := ceph.FirstKeys()
	err = editKeys(ctx, c.st, "begin a cluster of Ceph", []string{cephConfKey, cephMonKey, cephAdminKey}, func(old [][]byte) ([][]byte, error) {
		if old[0] != nil {
			return nil, model.Errorf(model.ErrExists, "this cluster has a Ceph already: see `sauh ceph status`")
		}
		return [][]byte{[]byte(conf.Text()), []byte(mon), []byte(admin)}, nil
	})
	if err != nil {
		return err
	}
	_, err = c.files(ctx)
	return err
}

// network is the one given, in which this node has an address, or that of the cluster's network.
func (c *cephNode) network(given, param string) (netip.Prefix, error) {
	addresses, err := ownPrefixes()
	if err != nil {
		return netip.Prefix{}, err
	}
	if given == "" {
		self, err := c.roster.node(c.node)
		if err != nil {
			return netip.Prefix{}, err
		}
		for _, p := range addresses {
			if p.Addr().String() == self.Cluster {
				return p.Masked(), nil
			}
		}
		return netip.Prefix{}, model.Invalidf(param, "name Ceph's network, such as 10.0.2.0/24: this node does not have its address %s now", self.Cluster)
	}
	want, err := netip.ParsePrefix(given)
	if err != nil {
		return want, model.Invalidf(param, "%q is no network: write 10.0.2.0/24", given)
	}
	if !slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return want.Contains(p.Addr()) }) {
		return want, model.Invalidf(param, "node %s has no address in %s: name a network that all nodes are in", c.node, given)
	}
	return want.Masked(), nil
}

// ownPrefixes are this machine's addresses with their networks.
func ownPrefixes() ([]netip.Prefix, error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list this node's addresses: %w", err)
	}
	var out []netip.Prefix
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			out = append(out, p)
		}
	}
	return out, nil
}

// background starts a task of Ceph's and returns its id.
func (c *cephNode) background(ctx context.Context, typ, id string, f func(context.Context, *task.Task, map[string][]byte) error) (string, error) {
	return c.tasks.Start(ctx, typ, id, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, cephPatience)
		defer cancel()
		if err := daemons.Installed(); err != nil {
			return err
		}
		files, err := c.files(ctx)
		if err != nil {
			return err
		}
		return f(ctx, t, files)
	})
}

// CreateCephDaemon implements api.CephNode.
func (c *cephNode) CreateCephDaemon(ctx context.Context, kind string) (string, error) {
	return c.background(ctx, "cephcreate"+kind, kind+"."+c.node, func(ctx context.Context, _ *task.Task, files map[string][]byte) error {
		if kind == "mgr" {
			return c.keeper.CreateMgr(ctx)
		}
		return c.createMon(ctx, files)
	})
}

// createMon has the configuration name the monitor before it is there: only so two that are made at once know who is the first.
func (c *cephNode) createMon(ctx context.Context, files map[string][]byte) error {
	address, err := c.monAddress(files)
	if err != nil {
		return err
	}
	first := false
	err = c.editMons(ctx, func(all []string) []string {
		others := slices.DeleteFunc(all, func(a string) bool { return a == address.String() })
		first = len(others) == 0
		return append(others, address.String())
	})
	if err != nil {
		return err
	}
	err = c.keeper.CreateMon(ctx, daemons.Mon{First: first, FSID: ceph.FSID(files[daemons.Conf]), Address: address, Keyring: files[daemons.MonKeyring]})
	if err != nil && !slices.Contains(c.keeper.List(), daemons.Daemon{Kind: "mon", ID: c.node}) {
		_ = c.forgetMon(context.WithoutCancel(ctx), address) // clients pass over one that is not there
	}
	return err
}

// monAddress is where this node's monitor is or would be.
func (c *cephNode) monAddress(files map[string][]byte) (netip.Addr, error) {
	public, err := ceph.PublicNetwork(files[daemons.Conf])
	if err != nil {
		return netip.Addr{}, err
	}
	return c.addressIn(public)
}

func (c *cephNode) addressIn(network netip.Prefix) (netip.Addr, error) {
	all, err := ownPrefixes()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, p := range all {
		if network.Contains(p.Addr()) {
			return p.Addr(), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("node %s has no address in Ceph's network %s", c.node, network)
}

// editMons changes which monitors ceph.conf names, in the store and on this node.
func (c *cephNode) editMons(ctx context.Context, f func([]string) []string) error {
	err := editFile(ctx, c.st, "change the monitors in ceph.conf", cephConfKey, func(old []byte) ([]byte, error) {
		return ceph.SetMons(old, f(ceph.Mons(old))), nil
	})
	if err == nil {
		_, err = c.files(ctx)
	}
	return err
}

func (c *cephNode) forgetMon(ctx context.Context, address netip.Addr) error {
	return c.editMons(ctx, func(all []string) []string {
		return slices.DeleteFunc(all, func(a string) bool { return a == address.String() })
	})
}

// DestroyCephDaemon implements api.CephNode.
func (c *cephNode) DestroyCephDaemon(ctx context.Context, kind string) (string, error) {
	return c.background(ctx, "cephdestroy"+kind, kind+"."+c.node, func(ctx context.Context, _ *task.Task, files map[string][]byte) error {
		if kind == "mgr" {
			return c.keeper.DestroyMgr(ctx)
		}
		address, err := c.monAddress(files)
		if err != nil {
			return err
		}
		if err := c.keeper.DestroyMon(ctx); err != nil {
			return err
		}
		return c.forgetMon(ctx, address)
	})
}

// CheckCephOSD implements api.CephNode.
func (c *cephNode) CheckCephOSD(ctx context.Context, path string, size int64) error {
	err := daemons.Installed()
	if err == nil {
		err = daemons.CheckPlace(ctx, path, size)
	}
	if err != nil {
		return model.Errorf(model.ErrUnavailable, "%v", err)
	}
	return nil
}

// CreateCephOSD implements api.CephNode.
func (c *cephNode) CreateCephOSD(ctx context.Context, path string, size int64) (string, error) {
	return c.background(ctx, "cephcreateosd", filepath.Base(path), func(ctx context.Context, t *task.Task, _ map[string][]byte) error {
		id, err := c.keeper.CreateOSD(ctx, path, size)
		if err != nil {
			return err
		}
		t.Logf("osd.%d is on %s of %s", id, path, c.node)
		if err := c.placeNew(ctx); err != nil {
			return fmt.Errorf("osd.%d runs, and Ceph does not know its rack yet: `sauh node label %s --rack RACK` tells it again: %w", id, c.node, err)
		}
		return nil
	})
}

// DestroyCephOSD implements api.CephNode.
func (c *cephNode) DestroyCephOSD(ctx context.Context, id int, wipe, force bool) (string, error) {
	return c.background(ctx, "cephdestroyosd", fmt.Sprintf("osd.%d", id), func(ctx context.Context, t *task.Task, _ map[string][]byte) error {
		if err := c.keeper.DestroyOSD(ctx, id, wipe, force, t.Logf); err != nil {
			return err
		}
		return spreadAgain(ctx, daemons.Ask) // it may have been the last in its rack, or the only one in none
	})
}

// PurgeCeph implements api.CephNode.
func (c *cephNode) PurgeCeph(ctx context.Context) (string, error) {
	set, err := c.storages.known()
	if err != nil {
		return "", err
	}
	for _, s := range set.all {
		if s.Type == storageRBD && s.Monitors == "" {
			return "", model.Errorf(model.ErrBusy, "storage %s is on this Ceph: `sauh storage remove %s` comes first", s.ID, s.ID)
		}
	}
	return c.tasks.Start(ctx, "cephpurge", c.node, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, cephPatience)
		defer cancel()
		kvs, _, err := c.st.List(ctx, cephPriv+"ceph.", store.Linearizable)
		if err != nil {
			return writeError("read Ceph's keyrings", err)
		}
		keys := []string{cephConfKey}
		for _, kv := range kvs {
			keys = append(keys, kv.Key)
		}
		err = editKeys(ctx, c.st, "forget the cluster of Ceph", keys, func(old [][]byte) ([][]byte, error) { return make([][]byte, len(old)), nil })
		if err != nil {
			return err
		}
		return c.keeper.Purge(ctx, t.Logf)
	})
}

// RestartCeph implements api.CephNode.
func (c *cephNode) RestartCeph(ctx context.Context) (string, error) {
	return c.background(ctx, "cephrestart", c.node, func(ctx context.Context, _ *task.Task, _ map[string][]byte) error { return c.keeper.Restart(ctx) })
}
