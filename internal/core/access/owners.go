package access

import (
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

const (
	vmBackup = "VM.Backup"
	// anyGuest is a path that no guest has, so only the privileges that all guests inherit apply to it.
	anyGuest = "/vms/0"
)

// FormerOwners records who could use a guest's backups when the guest was destroyed.
type FormerOwners struct {
	Pool string `json:"pool,omitempty"`
	// Grants are the ACL entries that were on the guest's own path.
	Grants *Entry `json:"grants,omitempty"`
	// Users are the users who had VM.Backup on the guest. Each has its identity, the time that distinguishes it from a
	// later user of the same name; see [Config.Since].
	Users map[string]int64 `json:"users,omitempty"`
}

// OwnersOf returns the owners of a guest that is about to be destroyed.
func (c *Config) OwnersOf(id model.VMID) FormerOwners {
	path := "/vms/" + id.String()
	o := FormerOwners{Pool: c.PoolOf(id), Grants: c.ACL[path], Users: map[string]int64{}}
	with := c.withGuest(id, o)
	for user := range c.Users {
		if with.Privileges(user).Has(path, vmBackup) {
			o.Users[user] = c.Since(user)
		}
	}
	return o
}

// withGuest returns the part of c that decides the privileges on a guest, as if it had the pool and grants of o.
func (c *Config) withGuest(id model.VMID, o FormerOwners) *Config {
	with := &Config{Users: c.Users, Groups: c.Groups, Roles: c.Roles}
	with.ACL = map[string]*Entry{"/vms": c.ACL["/vms"], "/vms/" + id.String(): o.Grants}
	for _, path := range pathPrefixes("/pool/" + o.Pool) {
		with.ACL[path] = c.ACL[path]
	}
	if c.Pools[o.Pool] != nil {
		with.Pools = map[string]*Pool{o.Pool: {Guests: map[model.VMID]bool{id: true}}}
	}
	return with
}

// MayUseFormerBackups reports whether r allows using the backups of a destroyed guest. A former owner must still have
// the permissions that applied to the guest. o is nil for an unknown guest, which requires VM.Backup on all guests.
func (r *Privileges) MayUseFormerBackups(id model.VMID, o *FormerOwners) bool {
	path, everywhere := "/vms/"+id.String(), r.Has(anyGuest, vmBackup)
	if o == nil {
		return everywhere && r.Has(path, vmBackup)
	}
	since, owned := o.Users[userOf(r.id)]
	return (everywhere || owned && since == r.Since()) && r.cfg.withGuest(id, *o).Privileges(r.id).Has(path, vmBackup)
}

// Disown removes the roles on a guest that has left its pool, because the pool's users may have granted them. It keeps
// those that add nothing to the privileges on all guests, such as NoAccess. It returns the subjects that lost a role.
func (c *Config) Disown(id model.VMID) (affected []string) {
	e := c.ACL["/vms/"+id.String()]
	if e == nil {
		return nil
	}
	strip := func(name string, roles Grants, holders ...string) {
		before := len(roles)
		maps.DeleteFunc(roles, func(role string, _ bool) bool { return !c.inheritsAll(holders, role) })
		if len(roles) < before {
			affected = append(affected, name)
		}
	}
	for _, grants := range []map[string]Grants{e.Users, e.Tokens} {
		for subject, roles := range grants {
			strip(subject, roles, subject)
		}
	}
	for name, roles := range e.Groups {
		var members []string
		if g := c.Groups[name]; g != nil {
			members = slices.Collect(maps.Keys(g.Members))
		}
		strip("@"+name, roles, members...)
	}
	c.pruneACL(func(*Entry) {})
	slices.Sort(affected)
	return affected
}

// inheritsAll reports whether holders is not empty, and each of them has the privileges of a role on all guests.
func (c *Config) inheritsAll(holders []string, role string) bool {
	lacks := func(subject string) bool {
		r := c.withGuest(0, FormerOwners{}).Privileges(subject)
		return slices.ContainsFunc(slices.Collect(maps.Keys(c.Roles[role])), func(p string) bool {
			return !r.Has(anyGuest, p)
		})
	}
	return role == NoAccess || len(holders) > 0 && !slices.ContainsFunc(holders, lacks)
}
