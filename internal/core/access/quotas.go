package access

import (
	"maps"
	"path"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
)

// SetLimits changes the given limits, and keeps the others. The values are those of quota.Limits.Set.
func (p *Pool) SetLimits(values map[quota.Resource]string) error {
	for _, r := range quota.Resources() {
		if text, ok := values[r]; ok {
			if p.Limits == nil {
				p.Limits = quota.Limits{}
			}
			if err := p.Limits.Set(r, text); err != nil {
				return err
			}
		}
	}
	return nil
}

// LimitedPools lists the pools whose limits apply to the guests of a pool: itself and its parents, if they have any.
func (c *Config) LimitedPools(pool string) (out []string) {
	for name := pool; name != "" && name != "." && name != "/"; name = path.Dir(name) {
		if p := c.Pools[name]; p != nil && len(p.Limits) > 0 {
			out = append(out, name)
		}
	}
	return out
}

// IsLimited reports whether a pool or one of its parents limits a resource.
func (c *Config) IsLimited(pool string, r quota.Resource) bool {
	return slices.ContainsFunc(c.LimitedPools(pool), func(name string) bool { return c.Pools[name].Limits.Has(r) })
}

// MayLimit returns nil if the caller may change a pool's limits. It requires Pool.Allocate on the parent path, so that
// no privilege on a pool lets its users raise their own quota.
func (r *Privileges) MayLimit(pool string) error {
	return r.Need(path.Dir("/pool/"+pool), "Pool.Allocate")
}

// MayLeave returns nil if the caller may move a guest out of the pool from, into the pool to or into none. Removing it
// from a quota requires the privilege to change that quota.
func (r *Privileges) MayLeave(c *Config, from, to string) error {
	for _, name := range c.LimitedPools(from) {
		if err := r.MayLimit(name); err != nil && !slices.Contains(c.LimitedPools(to), name) {
			return model.Errorf(model.ErrForbidden, "%v: the guest would leave the quota of pool '%s'", err, name)
		}
	}
	return nil
}

// MayAllocateVolume returns nil if the caller may create a volume for a guest without attaching it, in which case no
// quota counts it. The guest must not be under a disk limit, and the user's access to the storage must not come only
// from a pool with such a limit.
func (r *Privileges) MayAllocateVolume(storage string, id model.VMID) error {
	const remedy = "add a disk to the guest instead"
	free := *r.cfg
	free.Pools = maps.Clone(r.cfg.Pools)
	maps.DeleteFunc(free.Pools, func(name string, _ *Pool) bool { return r.cfg.IsLimited(name, quota.Disk) })
	if len(free.Pools) == len(r.cfg.Pools) {
		return nil
	}
	if err := free.Privileges(r.id).NeedAny("/storage/"+storage, "Datastore.Allocate",
		"Datastore.AllocateSpace"); err != nil {
		return model.Errorf(model.ErrForbidden,
			"%v: a pool with a disk quota grants space only for its guests' disks; %s",
			err, remedy)
	}
	if r.cfg.IsLimited(r.cfg.PoolOf(id), quota.Disk) && r.Has("/vms/"+id.String(), "VM.Audit") {
		return model.Errorf(model.ErrForbidden, "guest %s is in a pool with a disk quota; %s", id, remedy)
	}
	return nil
}
