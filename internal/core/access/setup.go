package access

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
	"sauh.dev/sauh/internal/core/sdn"
)

// networkRole lets a user connect guests to a network.
const networkRole = "PVESDNUser"

// poolRoleNames let a user create and manage guests on a pool's storages, and see the pool.
func poolRoleNames() []string { return []string{"PVEVMAdmin", "PVEDatastoreUser", "PVEPoolUser"} }

// NetworkGrant is a permission to use a network that [Config.SetUp] has granted to a user or an @group.
type NetworkGrant struct{ Path, Who string }

// Setup gives users a pool in which they manage their own guests.
type Setup struct {
	Pool string
	// Subjects are users and @groups.
	Subjects []string
	// Each gives every user, and every member of the groups, a separate pool inside Pool, with its own limits.
	Each     bool
	Storages []string
	// NetworkPath is the ACL path of an existing network or bridge that all users get, or "".
	NetworkPath string
	// OwnNetworks are, by pool, the networks that were created for it.
	OwnNetworks map[string]OwnNetwork
	Limits      map[quota.Resource]string
}

// OwnNetwork is the private network of one pool.
type OwnNetwork struct{ Name, Path string }

// SetUp creates the missing parts of s, and returns the pools that the users work in. It can be repeated. The only
// thing that it removes is access to the network that Sauh 0.2.0 created for all pools of a setup. The caller by must
// be allowed to make each change.
func (c *Config) SetUp(by *Privileges, s Setup) (pools []string, err error) {
	if err := s.checkPrivileges(by); err != nil {
		return nil, err
	}
	owners, err := c.ownersByPool(s)
	if err != nil {
		return nil, err
	}
	pools = slices.Sorted(maps.Keys(owners))
	for _, name := range append([]string{s.Pool}, pools...) {
		if c.Pools[name] == nil {
			if err := c.AddPool(name, ""); err != nil {
				return nil, err
			}
		}
	}
	for _, name := range pools {
		if err := c.setUpPool(by, name, owners[name], s); err != nil {
			return nil, err
		}
	}
	return pools, nil
}

func (s Setup) checkPrivileges(by *Privileges) error {
	if !poolID.MatchString(s.Pool) {
		return model.Invalidf("poolid", "pool name '%s' contains invalid characters or more than two slashes", s.Pool)
	}
	err := by.MayLimit(s.Pool)
	if s.Each {
		err = by.Need("/pool/"+s.Pool, "Pool.Allocate")
	}
	if by.cfg.Pools[s.Pool] == nil {
		err = cmp.Or(by.MayLimit(s.Pool), err)
	}
	for _, name := range s.Storages {
		err = cmp.Or(err, by.MayGrant("/storage/"+name))
	}
	if s.NetworkPath != "" {
		err = cmp.Or(err, by.MayGrant(s.NetworkPath))
	}
	return err
}

var notInPoolName = regexp.MustCompile(`[^A-Za-z0-9._-]`)

// ownersByPool returns the users and groups of each pool of a setup.
func (c *Config) ownersByPool(s Setup) (map[string][]string, error) {
	if len(s.Subjects) == 0 {
		return nil, model.Invalidf("users", "specify at least one user or group")
	}
	if _, err := c.grantees(aclChange("", s.Subjects)); err != nil {
		return nil, model.Invalidf("users", "%v; create it first", err)
	}
	if !s.Each {
		return map[string][]string{s.Pool: s.Subjects}, nil
	}
	owners := map[string][]string{}
	for _, subject := range s.Subjects {
		users := []string{subject}
		if group, ok := strings.CutPrefix(subject, "@"); ok {
			users = slices.Sorted(maps.Keys(c.Groups[group].Members))
		}
		for _, user := range users {
			name, realm, _ := SplitUser(user)
			if realm != "pve" {
				name += "-" + realm
			}
			pool := s.Pool + "/" + notInPoolName.ReplaceAllString(name, "-")
			if other := c.otherOwner(pool, user, owners[pool]); other != "" {
				return nil, model.Invalidf("users",
					"%s and %s would share the pool '%s'; set up a pool of another name for %[1]s", user, other, pool)
			}
			owners[pool] = []string{user}
		}
	}
	if len(owners) == 0 {
		return nil, model.Invalidf("users", "the groups have no members; add the users first")
	}
	return owners, nil
}

// otherOwner returns another user who has, or is about to get, a pool that is meant to be a user's own.
func (c *Config) otherOwner(pool, user string, planned []string) string {
	if e := c.ACL["/pool/"+pool]; e != nil && e.Users[user] == nil {
		planned = append(slices.Sorted(maps.Keys(e.Users)), planned...)
	}
	if i := slices.IndexFunc(planned, func(other string) bool { return other != user }); i >= 0 {
		return planned[i]
	}
	return ""
}

func (c *Config) setUpPool(by *Privileges, name string, owners []string, s Setup) error {
	p := c.Pools[name]
	missing := slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(s.Storages))),
		func(storage string) bool { return p.Storages[storage] })
	err := cmp.Or(by.MayLimit(name), by.MayGrant("/pool/"+name), p.SetLimits(s.Limits),
		c.AddToPool(name, nil, missing, false), c.Grant(by, aclChange("/pool/"+name, owners, poolRoleNames()...)))
	if own, ok := s.OwnNetworks[name]; ok && err == nil {
		s.NetworkPath, err = own.Path, c.giveNetwork(name, own.Name, s)
	}
	if err != nil || s.NetworkPath == "" {
		return err
	}
	for _, subject := range owners {
		// A grant that an administrator has made is not recorded, so that TearDown leaves it.
		g := NetworkGrant{Path: s.NetworkPath, Who: subject}
		if !slices.Contains(p.NetworkGrants, g) && (!c.isGranted(g) || c.isRecorded(g)) {
			p.NetworkGrants = append(p.NetworkGrants, g)
		}
	}
	return c.Grant(by, aclChange(s.NetworkPath, owners, networkRole))
}

// giveNetwork records a pool's own network, which replaces one that all pools of the setup share.
func (c *Config) giveNetwork(pool, network string, s Setup) error {
	p := c.Pools[pool]
	if p.CreatedNetwork != "" && p.CreatedNetwork != network {
		return model.Invalidf("new-network", "pool '%s' already has its own network %s; create another one with "+
			"`sauh net create`, and specify it as an existing network", pool, p.CreatedNetwork)
	}
	for _, other := range c.Pools {
		if other.CreatedNetwork == network { // its network of that name was deleted
			other.CreatedNetwork = ""
		}
	}
	p.CreatedNetwork = network
	shared := c.Pools[s.Pool].CreatedNetwork
	if !s.Each || shared == "" {
		return nil
	}
	isShared := func(g NetworkGrant) bool { return g.Path == sdn.ACLPath(shared, shared) }
	before := slices.Clone(p.NetworkGrants)
	p.NetworkGrants = slices.DeleteFunc(p.NetworkGrants, isShared)
	c.revokeUnrecorded(before)
	return nil
}

func (c *Config) revokeUnrecorded(grants []NetworkGrant) {
	for _, g := range grants {
		if !c.isRecorded(g) {
			c.revoke(g.Path, aclChange(g.Path, []string{g.Who}, networkRole))
		}
	}
}

// PoolOfNetwork returns the pool for which a network was created, or "".
func (c *Config) PoolOfNetwork(network string) string {
	for name, p := range c.Pools {
		if network != "" && p.CreatedNetwork == network {
			return name
		}
	}
	return ""
}

// Delegated reports whether permissions were granted on a guest itself, on its pool or on an ancestor of that pool. Its
// users may then differ from those of other guests.
func (c *Config) Delegated(id model.VMID) bool {
	paths := []string{"/vms/" + id.String()}
	if pool := c.PoolOf(id); pool != "" {
		paths = append(paths, pathPrefixes("/pool/" + pool)[2:]...)
	}
	return slices.ContainsFunc(paths, func(path string) bool {
		e := c.ACL[path]
		return e != nil && len(e.Users)+len(e.Groups)+len(e.Tokens) > 0
	})
}

func aclChange(path string, subject []string, roles ...string) ACLChange {
	g := ACLChange{Path: path, Roles: roles, Propagate: true}
	for _, id := range subject {
		if group, ok := strings.CutPrefix(id, "@"); ok {
			g.Groups = append(g.Groups, group)
		} else {
			g.Users = append(g.Users, id)
		}
	}
	return g
}

func (c *Config) isGranted(g NetworkGrant) bool {
	e := cmp.Or(c.ACL[g.Path], newEntry())
	roles := e.Users[g.Who]
	if group, ok := strings.CutPrefix(g.Who, "@"); ok {
		roles = e.Groups[group]
	}
	_, ok := roles[networkRole]
	return ok
}

func (c *Config) isRecorded(g NetworkGrant) bool {
	for _, p := range c.Pools {
		if slices.Contains(p.NetworkGrants, g) {
			return true
		}
	}
	return false
}

// TearDown undoes [Config.SetUp]: it removes a pool and those inside it, with their limits and grants. It returns the
// networks that were created for them. It refuses pools that have guests.
func (c *Config) TearDown(by *Privileges, pool string) (networks []string, err error) {
	if err := by.MayLimit(pool); err != nil {
		return nil, err
	}
	if _, err := c.Pool(pool); err != nil {
		return nil, err
	}
	var grants []NetworkGrant
	for _, name := range slices.Backward(slices.Sorted(maps.Keys(c.Pools))) { // a pool sorts before those inside it
		p := c.Pools[name]
		if name != pool && !strings.HasPrefix(name, pool+"/") {
			continue
		}
		if err := by.Need("/pool/"+name, "Pool.Allocate"); err != nil {
			return nil, err
		}
		clear(p.Storages)
		if err := c.RemovePool(name); err != nil {
			return nil, model.Errorf(model.ErrBusy, "%v; destroy the guests, or remove them with `sauh pool take`", err)
		}
		if grants = append(grants, p.NetworkGrants...); p.CreatedNetwork != "" {
			networks = append(networks, p.CreatedNetwork)
		}
	}
	c.revokeUnrecorded(grants)
	return networks, nil
}
