package cephadmin

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
)

// The store keys of Ceph's files, at Proxmox VE's paths: ceph.conf, and the keyrings in priv.
const (
	ConfKey      = model.ConfigPrefix + daemons.Conf
	PrivPrefix   = model.ConfigPrefix + "priv/"
	cephMonKey   = PrivPrefix + daemons.MonKeyring
	cephAdminKey = PrivPrefix + "ceph.client.admin.keyring"
)

const (
	// reconcileInterval is how soon a changed file or an exited daemon is noticed.
	reconcileInterval = 2 * time.Second
	// taskTimeout bounds a task. It allows for an OSD on a spinning disk, which can take minutes to start.
	taskTimeout = 10 * time.Minute
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node       string
	Roster     state.Roster
	Log        *slog.Logger
	Store      store.Store
	Cache      *storecache.Cache
	Tasks      *task.List
	Storages   *storages.Service
	Supervisor *daemons.Supervisor
	Fencing    *haadmin.FenceDevices
	Profile    lease.Params
	// SinceContact returns the time since a node's last heartbeat or lease renewal. It is 0 if that is unknown, or if
	// this node has no quorum.
	SinceContact func(node string) time.Duration
}

// Service manages this node's part of the cluster's Ceph. It implements api.Ceph and api.CephNode.
type Service struct {
	Deps

	keys nodeKeys

	mu              sync.Mutex
	writtenRevision int64 // store revision of the files in /etc/ceph; guarded by mu
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// writeFiles writes the files of a revision to /etc/ceph, unless those of a later one are there: the store cache may
// lag.
func (c *Service) writeFiles(files map[string][]byte, revision int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if revision < c.writtenRevision {
		return nil
	}
	c.writtenRevision = revision
	return daemons.WriteConfig(files)
}

// Run keeps /etc/ceph in line with the store, and keeps this node's daemons running.
func (c *Service) Run(ctx context.Context) {
	lastLogged := ""
	var publisher sync.WaitGroup
	defer publisher.Wait()
	publisher.Go(func() { c.publishHostEventually(ctx) })
	publisher.Go(func() { c.maintain(ctx) })
	publisher.Go(func() { c.rejoinOSDs(ctx) })
	for ctx.Err() == nil {
		files := map[string][]byte{}
		snapshot := c.Cache.Snapshot()
		if kv, ok := snapshot.Get(ConfKey); ok {
			files[daemons.Conf] = kv.Value
			for kv := range snapshot.All(PrivPrefix + "ceph.") {
				files[strings.TrimPrefix(kv.Key, PrivPrefix)] = kv.Value
			}
			if err := c.writeFiles(files, snapshot.Revision()); err == nil {
				c.Supervisor.Ensure(ctx)
				lastLogged = ""
			} else if err.Error() != lastLogged {
				lastLogged = err.Error()
				c.Log.Error("this node cannot participate in the Ceph cluster", "err", err)
			}
		}
		wait.Sleep(ctx, reconcileInterval)
	}
}

// files reads Ceph's files from the store, writes them to /etc/ceph, and returns them by name.
func (c *Service) files(ctx context.Context) (map[string][]byte, error) {
	conf, err := state.Read(ctx, c.Store, ConfKey)
	if err != nil {
		return nil, state.WriteError("read ceph.conf", err)
	}
	if conf.ModRevision == 0 {
		return nil, model.Errorf(model.ErrNotFound,
			"Ceph is not set up in this cluster; run `sauh ceph setup`, or `sauh ceph init` for a manual setup")
	}
	keyrings, revision, err := c.Store.List(ctx, PrivPrefix+"ceph.", store.Linearizable)
	if err != nil {
		return nil, state.WriteError("read Ceph keyrings", err)
	}
	files := map[string][]byte{daemons.Conf: conf.Value}
	for _, kv := range keyrings {
		files[strings.TrimPrefix(kv.Key, PrivPrefix)] = kv.Value
	}
	return files, c.writeFiles(files, max(revision, conf.ModRevision))
}

// InitCeph implements api.CephNode.
func (c *Service) InitCeph(ctx context.Context, r api.CephInit) error {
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
		return model.Invalidf("min_size", "%d exceeds the number of replicas (size %d)", r.MinSize, r.Size)
	}
	conf := ceph.Shared{
		FSID: uuid.New().String(), Public: public, Private: private, Size: r.Size, MinSize: r.MinSize, Small: r.Small,
	}
	mon, admin := ceph.FirstKeys()
	err = state.EditKeys(ctx, c.Store, "initialize Ceph", []string{
		ConfKey, cephMonKey, cephAdminKey,
	}, func(old [][]byte) ([][]byte, error) {
		if old[0] != nil {
			return nil, model.Errorf(model.ErrExists, "Ceph is already set up in this cluster; see `sauh ceph status`")
		}
		return [][]byte{[]byte(conf.Text()), []byte(mon), []byte(admin)}, nil
	})
	if err != nil {
		return err
	}
	_, err = c.files(ctx)
	return err
}

// network parses the given network, in which this node must have an address. The default is the cluster network.
func (c *Service) network(given, param string) (netip.Prefix, error) {
	addresses, err := network.OwnPrefixes()
	if err != nil {
		return netip.Prefix{}, err
	}
	if given == "" {
		self, err := c.Roster.Node(c.Node)
		if err != nil {
			return netip.Prefix{}, err
		}
		for _, p := range addresses {
			if p.Addr().String() == self.Cluster {
				return p.Masked(), nil
			}
		}
		return netip.Prefix{}, model.Invalidf(param,
			"specify the Ceph network, such as 10.0.2.0/24: address %s is not currently configured on this node",
			self.Cluster)
	}
	want, err := netip.ParsePrefix(given)
	if err != nil {
		return want, model.Invalidf(param, "%q is not a valid network; use CIDR notation, such as 10.0.2.0/24", given)
	}
	if !slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return want.Contains(p.Addr()) }) {
		return want, model.Invalidf(param,
			"node %s has no address in %s; specify a network that all nodes are connected to", c.Node, given)
	}
	return want.Masked(), nil
}

// startTask starts a Ceph task and returns its ID.
func (c *Service) startTask(
	ctx context.Context, typ, id string, f func(context.Context, *task.Task, map[string][]byte) error,
) (string, error) {
	return c.Tasks.Start(ctx, typ, id, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, taskTimeout)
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
func (c *Service) CreateCephDaemon(ctx context.Context, kind string) (string, error) {
	return c.startTask(ctx, "cephcreate"+kind, kind+"."+c.Node, func(
		ctx context.Context, _ *task.Task, files map[string][]byte,
	) error {
		if kind == "mgr" {
			return c.Supervisor.CreateMgr(ctx)
		}
		return c.createMon(ctx, files)
	})
}

// createMon adds the monitor to ceph.conf before it creates it, so that concurrent creations agree on which is first.
func (c *Service) createMon(ctx context.Context, files map[string][]byte) error {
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
	err = c.Supervisor.CreateMon(ctx, daemons.Mon{
		First: first, FSID: ceph.FSID(files[daemons.Conf]), Address: address, Keyring: files[daemons.MonKeyring],
	})
	if err != nil && !slices.Contains(c.Supervisor.List(), daemons.Daemon{Kind: "mon", ID: c.Node}) {
		// harmless if it fails: clients skip a missing monitor
		_ = c.removeMonFromConf(context.WithoutCancel(ctx), address)
	}
	return err
}

// monAddress returns the address that this node's monitor has or would get.
func (c *Service) monAddress(files map[string][]byte) (netip.Addr, error) {
	public, err := ceph.PublicNetwork(files[daemons.Conf])
	if err != nil {
		return netip.Addr{}, err
	}
	return c.addressIn(public)
}

func (c *Service) addressIn(subnet netip.Prefix) (netip.Addr, error) {
	all, err := network.OwnPrefixes()
	if err != nil {
		return netip.Addr{}, err
	}
	for _, p := range all {
		if subnet.Contains(p.Addr()) {
			return p.Addr(), nil
		}
	}
	return netip.Addr{}, fmt.Errorf("node %s has no address in the Ceph network %s", c.Node, subnet)
}

// editMons changes the monitor list in ceph.conf, in the store and on this node.
func (c *Service) editMons(ctx context.Context, f func([]string) []string) error {
	err := state.EditFile(ctx, c.Store, "update the monitors in ceph.conf", ConfKey, func(old []byte) ([]byte, error) {
		return ceph.SetMons(old, f(ceph.Mons(old))), nil
	})
	if err == nil {
		_, err = c.files(ctx)
	}
	return err
}

func (c *Service) removeMonFromConf(ctx context.Context, address netip.Addr) error {
	return c.editMons(ctx, func(all []string) []string {
		return slices.DeleteFunc(all, func(a string) bool { return a == address.String() })
	})
}

// DestroyCephDaemon implements api.CephNode.
func (c *Service) DestroyCephDaemon(ctx context.Context, kind string) (string, error) {
	return c.startTask(ctx, "cephdestroy"+kind, kind+"."+c.Node, func(
		ctx context.Context, _ *task.Task, files map[string][]byte,
	) error {
		if kind == "mgr" {
			return c.Supervisor.DestroyMgr(ctx)
		}
		address, err := c.monAddress(files)
		if err != nil {
			return err
		}
		if err := c.Supervisor.DestroyMon(ctx); err != nil {
			return err
		}
		return c.removeMonFromConf(ctx, address)
	})
}

// CheckCephOSD implements api.CephNode.
func (c *Service) CheckCephOSD(ctx context.Context, path string, size int64) error {
	err := daemons.Installed()
	if err == nil {
		err = daemons.CheckOSDPath(ctx, path, size)
	}
	if err != nil {
		return model.Errorf(model.ErrUnavailable, "%v", err)
	}
	return nil
}

// CreateCephOSD implements api.CephNode.
func (c *Service) CreateCephOSD(ctx context.Context, path string, size int64) (string, error) {
	return c.startTask(ctx, "cephcreateosd", filepath.Base(path), func(
		ctx context.Context, t *task.Task, _ map[string][]byte,
	) error {
		id, err := c.Supervisor.CreateOSD(ctx, path, size)
		if err != nil {
			return err
		}
		t.Logf("created osd.%d on %s of node %s", id, path, c.Node)
		if err := retryUnresponsive(ctx, t.Logf, func() error { return c.applyRackLabel(ctx) }); err != nil {
			return fmt.Errorf(
				"osd.%d is running, but its rack is not set in Ceph; retry with `sauh node label %s --rack RACK`: %w",
				id, c.Node, err,
			)
		}
		return nil
	})
}

// DestroyCephOSD implements api.CephNode.
func (c *Service) DestroyCephOSD(ctx context.Context, id int, wipe, force bool) (string, error) {
	return c.startTask(ctx, "cephdestroyosd", fmt.Sprintf("osd.%d", id), func(
		ctx context.Context, t *task.Task, _ map[string][]byte,
	) error {
		if err := c.Supervisor.DestroyOSD(ctx, id, wipe, force, t.Logf); err != nil {
			return err
		}
		// the OSD may have been the last in its rack, or the only one outside a rack
		return updateRules(ctx, daemons.Ask)
	})
}

// PurgeCeph implements api.CephNode.
func (c *Service) PurgeCeph(ctx context.Context) (string, error) {
	set, err := c.Storages.Cached()
	if err != nil {
		return "", err
	}
	for _, s := range set.All {
		if s.Type == storages.TypeRBD && s.Monitors == "" {
			return "", model.Errorf(model.ErrBusy,
				"storage %s uses this Ceph cluster; run `sauh storage remove %s` first", s.ID, s.ID)
		}
	}
	return c.Tasks.Start(ctx, "cephpurge", c.Node, func(ctx context.Context, t *task.Task) error {
		ctx, cancel := context.WithTimeout(ctx, taskTimeout)
		defer cancel()
		kvs, _, err := c.Store.List(ctx, PrivPrefix+"ceph.", store.Linearizable)
		if err != nil {
			return state.WriteError("read Ceph keyrings", err)
		}
		keys := []string{ConfKey}
		for _, kv := range kvs {
			keys = append(keys, kv.Key)
		}
		err = state.EditKeys(ctx, c.Store, "remove the Ceph configuration", keys, func(old [][]byte) ([][]byte, error) {
			return make([][]byte, len(old)), nil
		})
		if err != nil {
			return err
		}
		return c.Supervisor.Purge(ctx, t.Logf)
	})
}
