package access

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// AddPool creates an empty pool. Its parent must exist.
func (c *Config) AddPool(name, comment string) error {
	if !poolID.MatchString(name) {
		return model.Invalidf("poolid", "pool name '%s' contains invalid characters or more than two slashes", name)
	}
	if c.Pools[name] != nil {
		return model.Errorf(model.ErrExists, "create pool failed: pool '%s' already exists", name)
	}
	if i := strings.LastIndexByte(name, '/'); i > 0 && c.Pools[name[:i]] == nil {
		return model.Errorf(model.ErrNotFound, "create pool failed: parent '%s' of pool '%s' does not exist",
			name[:i], name)
	}
	p := newPool()
	p.Comment = comment
	c.Pools[name] = p
	return nil
}

// RemovePool deletes an empty pool and the permissions on it.
func (c *Config) RemovePool(name string) error {
	p, err := c.Pool(name)
	if err != nil {
		return fmt.Errorf("delete pool failed: %w", err)
	}
	for other := range sorted(c.Pools) {
		if strings.HasPrefix(other, name+"/") {
			return model.Errorf(model.ErrBusy, "delete pool failed: pool '%s' is not empty (contains pool '%s')",
				name, other)
		}
	}
	var members []string
	for _, id := range slices.Sorted(maps.Keys(p.Guests)) {
		members = append(members, "VM "+id.String())
	}
	for s := range sorted(p.Storages) {
		members = append(members, "storage '"+s+"'")
	}
	if len(members) > 0 {
		return model.Errorf(model.ErrBusy, "delete pool failed: pool '%s' is not empty (contains %s)",
			name, strings.Join(members, ", "))
	}
	delete(c.Pools, name)
	delete(c.ACL, "/pool/"+name)
	return nil
}

// Pool returns a pool, or model.ErrNotFound.
func (c *Config) Pool(name string) (*Pool, error) {
	if p := c.Pools[name]; p != nil {
		return p, nil
	}
	return nil, model.Errorf(model.ErrNotFound, "pool '%s' does not exist", name)
}

// AddToPool adds guests and storages to a pool. A guest in another pool is refused unless move is set.
func (c *Config) AddToPool(name string, guests []model.VMID, storages []string, move bool) error {
	p, err := c.Pool(name)
	if err != nil {
		return err
	}
	for _, id := range guests {
		switch other := c.PoolOf(id); {
		case other == name:
			return model.Errorf(model.ErrExists, "VM %s is already a pool member", id)
		case other != "" && !move:
			return model.Errorf(model.ErrExists, "VM %s belongs already to pool '%s' and 'allow-move' is not set",
				id, other)
		case other != "":
			delete(c.Pools[other].Guests, id)
		}
		p.Guests[id] = true
	}
	for _, s := range storages {
		if !storageID.MatchString(s) {
			return model.Invalidf("storage", "invalid storage name '%s'", s)
		}
		if p.Storages[s] {
			return model.Errorf(model.ErrExists, "Storage '%s' is already a pool member", s)
		}
		p.Storages[s] = true
	}
	return nil
}

// RemoveFromPool is the inverse of [Config.AddToPool].
func (c *Config) RemoveFromPool(name string, guests []model.VMID, storages []string) error {
	p, err := c.Pool(name)
	if err != nil {
		return err
	}
	for _, id := range guests {
		if !p.Guests[id] {
			return model.Errorf(model.ErrNotFound, "VM %s is not a pool member", id)
		}
		delete(p.Guests, id)
	}
	for _, s := range storages {
		if !p.Storages[s] {
			return model.Errorf(model.ErrNotFound, "Storage '%s' is not a pool member", s)
		}
		delete(p.Storages, s)
	}
	return nil
}

// ForgetGuest removes a destroyed guest's pool membership and ACL entry, so that the next guest with that ID inherits
// neither. It reports whether anything changed.
func (c *Config) ForgetGuest(id model.VMID) bool {
	path := "/vms/" + id.String()
	pool := c.PoolOf(id)
	if pool != "" {
		delete(c.Pools[pool].Guests, id)
	}
	_, listed := c.ACL[path]
	delete(c.ACL, path)
	return pool != "" || listed
}

// ForgetStorage is [Config.ForgetGuest] for a storage, which can be in several pools.
func (c *Config) ForgetStorage(name string) bool {
	path := "/storage/" + name
	_, known := c.ACL[path]
	delete(c.ACL, path)
	for _, p := range c.Pools {
		known = known || p.Storages[name]
		delete(p.Storages, name)
	}
	return known
}

// PoolsByGuest maps each guest that is in a pool to that pool.
func (c *Config) PoolsByGuest() map[model.VMID]string {
	out := map[model.VMID]string{}
	for name, p := range c.Pools {
		for id := range p.Guests {
			out[id] = name
		}
	}
	return out
}
