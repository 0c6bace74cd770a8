package cephadmin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/ha/haadmin"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/ceph/daemons"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/rbd"
)

// CreateCephPool implements api.Ceph.
func (c *Service) CreateCephPool(ctx context.Context, p api.CephPool) (string, error) {
	if err := pveconf.ValidateStorageID(p.Name); err != nil {
		return "", model.Invalidf("name",
			"%q is not a valid pool name; start with a letter, followed by letters, digits, '-', '_' and '.'", p.Name)
	}
	if p.MinSize > p.Size {
		return "", model.Invalidf("min_size", "%d exceeds the number of replicas (size %d)", p.MinSize, p.Size)
	}
	return c.startTask(ctx, "cephcreatepool", p.Name, func(
		ctx context.Context, t *task.Task, files map[string][]byte,
	) error {
		if err := retryUnresponsive(ctx, t.Logf, func() error { return createPool(ctx, daemons.Ask, p) }); err != nil {
			return err
		}
		if !p.Storage {
			return nil
		}
		if err := retryUnresponsive(ctx, t.Logf, func() error { return c.addPoolStorage(ctx, p.Name) }); err != nil {
			return fmt.Errorf("the pool was created, but could not be added as a storage: %w", err)
		}
		t.Logf("added storage %s for the pool", p.Name)
		message, err := c.enableFencing(ctx, p.Name, files[daemons.Conf])
		if err != nil {
			return fmt.Errorf("the pool and its storage were created, but Ceph blocklist fencing is not configured; "+
				"run `sauh ha fence set ceph %s storages=%s`: %w", haadmin.CephMethod, p.Name, err)
		}
		t.Logf("%s", message)
		return nil
	})
}

// createPool creates the pool, or completes one that an earlier attempt began.
func createPool(ctx context.Context, runCeph cephRunner, p api.CephPool) error {
	if err := checkExistingPool(ctx, runCeph, p); err != nil {
		return err
	}
	tree, err := cephTree(ctx, runCeph)
	if err != nil {
		return err
	}
	if hosts := tree.CountWithOSDs("host"); hosts < p.Size {
		return tooFewHosts(p.Size, hosts)
	}
	pgs := strconv.Itoa(p.PGs)
	for _, command := range [][]string{
		{"osd", "pool", "create", p.Name, pgs, pgs, "replicated", "--size", strconv.Itoa(p.Size)},
		{"osd", "pool", "set", p.Name, "min_size", strconv.Itoa(p.MinSize)},
		{"osd", "pool", "application", "enable", p.Name, "rbd"},
	} {
		if _, err := runCeph(ctx, command...); err != nil {
			return err
		}
	}
	if err := setAutoscale(ctx, runCeph, p); err != nil {
		return err
	}
	return assignRules(ctx, runCeph, tree)
}

// checkExistingPool rejects an existing pool with other replica counts. One with the same counts may be from an
// interrupted setup, which then continues.
func checkExistingPool(ctx context.Context, runCeph cephRunner, p api.CephPool) error {
	pools, err := cephPools(ctx, runCeph)
	if err != nil {
		return err
	}
	for _, existing := range pools {
		if existing.Name == p.Name && (existing.Size != p.Size || existing.MinSize != p.MinSize) {
			return model.Errorf(model.ErrExists, "pool %[1]s already exists with size %[2]d and min_size %[3]d; "+
				"choose another name, or use --size %[2]d --min-size %[3]d to add a storage for it",
				p.Name, existing.Size, existing.MinSize)
		}
	}
	return nil
}

func tooFewHosts(replicas, hosts int) error {
	return fmt.Errorf("%d replicas require OSDs on as many nodes, but the number of nodes with OSDs is %d; "+
		"add OSDs with `sauh ceph osd create`, or reduce --size", replicas, hosts)
}

// SetCephPool implements api.Ceph.
func (c *Service) SetCephPool(ctx context.Context, p api.CephPool) (string, error) {
	if err := c.checkPool(ctx, p.Name); err != nil {
		return "", err
	}
	return c.startTask(ctx, "cephsetpool", p.Name, func(ctx context.Context, _ *task.Task, _ map[string][]byte) error {
		tree, err := cephTree(ctx, daemons.Ask)
		if err != nil {
			return err
		}
		if hosts := tree.CountWithOSDs("host"); hosts < p.Size {
			return tooFewHosts(p.Size, hosts)
		}
		return setPool(ctx, daemons.Ask, tree, p)
	})
}

// setPool applies p's settings to a pool. A new size can change whether there are enough racks, so it also reassigns
// the rules.
func setPool(ctx context.Context, runCeph cephRunner, tree ceph.Tree, p api.CephPool) error {
	set := func(name string, value int) error {
		if value == 0 {
			return nil
		}
		_, err := runCeph(ctx, "osd", "pool", "set", p.Name, name, strconv.Itoa(value))
		return err
	}
	if err := set("size", p.Size); err != nil {
		return err
	}
	if p.Size != 0 {
		if err := assignRules(ctx, runCeph, tree); err != nil {
			return err
		}
	}
	if err := set("min_size", p.MinSize); err != nil {
		return err
	}
	if err := setAutoscale(ctx, runCeph, p); err != nil {
		return err
	}
	return set("pg_num", p.PGs)
}

func setAutoscale(ctx context.Context, runCeph cephRunner, p api.CephPool) error {
	if p.Autoscale == "" {
		return nil
	}
	_, err := runCeph(ctx, "osd", "pool", "set", p.Name, "pg_autoscale_mode", p.Autoscale)
	return err
}

// checkPool returns model.ErrNotFound if Ceph has no pool of that name.
func (c *Service) checkPool(ctx context.Context, name string) error {
	var pools []string
	if err := c.queryInto(ctx, &pools, "osd", "pool", "ls"); err != nil {
		return err
	}
	if !slices.Contains(pools, name) {
		return model.Errorf(model.ErrNotFound, "pool %s does not exist (available pools: %s)",
			name, cmp.Or(strings.Join(pools, ", "), "none"))
	}
	return nil
}

// addPoolStorage adds a pool as a storage for all nodes, each with its own key.
func (c *Service) addPoolStorage(ctx context.Context, pool string) error {
	const timeout = time.Minute // the check runs four commands, and the pool's placement groups may still be peering
	params := map[string]string{
		"type": storages.TypeRBD, "pool": pool, "username": daemons.NodeUsers,
		"content": storage.Images + "," + storage.RootDir,
	}
	err := c.Storages.AddStorageWithin(ctx, pool, params, timeout)
	if errors.Is(err, model.ErrExists) && c.Storages.IsPool(pool) { // added by an interrupted setup
		return nil
	}
	return err
}

// cephPool is a pool in `ceph osd dump`.
type cephPool struct {
	Name    string `json:"pool_name"`
	Size    int
	MinSize int `json:"min_size"`
	Rule    int `json:"crush_rule"`
}

func cephPools(ctx context.Context, runCeph cephRunner) ([]cephPool, error) {
	output, err := runCeph(ctx, "osd", "dump")
	if err != nil {
		return nil, err
	}
	var dump struct{ Pools []cephPool }
	if err := json.Unmarshal(output, &dump); err != nil {
		return nil, fmt.Errorf("read Ceph pools: %w", err)
	}
	return dump.Pools, nil
}

// cephTree returns the CRUSH tree.
func cephTree(ctx context.Context, runCeph cephRunner) (ceph.Tree, error) {
	output, err := runCeph(ctx, "osd", "tree")
	if err != nil {
		return nil, err
	}
	return ceph.ParseTree(output)
}

// DestroyCephPool implements api.Ceph.
func (c *Service) DestroyCephPool(ctx context.Context, name string, removeStorages, force bool) (string, error) {
	if err := c.checkPool(ctx, name); err != nil {
		return "", err
	}
	set, err := c.Storages.Cached()
	if err != nil {
		return "", err
	}
	var storageIDs []string
	for _, s := range set.All {
		if s.Type == storages.TypeRBD && s.Monitors == "" && s.Pool == name {
			storageIDs = append(storageIDs, s.ID)
		}
	}
	if len(storageIDs) > 0 && !removeStorages {
		return "", model.Errorf(model.ErrBusy,
			"storage %s uses pool %s; remove the storage first, or use --remove-storages", storageIDs[0], name)
	}
	return c.startTask(ctx, "cephdestroypool", name, func(
		ctx context.Context, _ *task.Task, _ map[string][]byte,
	) error {
		if !force {
			if err := checkNoImages(ctx, name); err != nil {
				return err
			}
		}
		for _, id := range storageIDs {
			if err := c.Storages.RemoveStorage(ctx, id); err != nil {
				return err
			}
		}
		_, err := daemons.Ask(ctx, "osd", "pool", "delete", name, name, "--yes-i-really-really-mean-it")
		return err
	})
}

// checkNoImages rejects a pool that has images in any namespace.
func checkNoImages(ctx context.Context, pool string) error {
	spaces, err := rbdList[struct{ Name string }](ctx, "namespace", "ls", "--pool", pool)
	if err != nil {
		return fmt.Errorf("list namespaces of pool %s: %w", pool, err)
	}
	for _, space := range append(spaces, struct{ Name string }{}) { // the last is the default namespace
		images, err := rbdList[string](ctx, "ls", "--pool", pool, "--namespace", space.Name)
		where := strings.TrimSuffix(pool+"/"+space.Name, "/")
		if err != nil {
			return fmt.Errorf("list images in pool %s: %w", where, err)
		}
		images = slices.DeleteFunc(images, func(name string) bool { return name == rbd.ProbeImage })
		if len(images) > 0 {
			return fmt.Errorf(
				"pool %s contains %d images; delete them first, or use --force to destroy them with the pool",
				where, len(images),
			)
		}
	}
	return nil
}

// rbdList runs an `rbd` command that prints a list.
func rbdList[T any](ctx context.Context, command ...string) (all []T, err error) {
	output, err := sys.Output(ctx, append(append([]string{"rbd"}, command...), "--format", "json")...)
	if err == nil {
		err = json.Unmarshal(output, &all)
	}
	return all, err
}
