package access

import (
	"maps"
	"strings"
)

// Privileges evaluates what one user or token may do. It caches its results, so it belongs to one request and one
// goroutine.
type Privileges struct {
	cfg *Config
	id  string
	// owner is set for a token with privilege separation.
	owner *Privileges
	pools map[string]Grants // roles on "/vms/…" and "/storage/…" that come from pools
	cache map[string]Grants // cached privileges by path
}

// Privileges returns the privileges of "name@realm" or "name@realm!token". An unknown ID has none. It does not check
// whether the user may log in.
func (c *Config) Privileges(id string) *Privileges {
	r := &Privileges{cfg: c, id: id, cache: map[string]Grants{}}
	owner, _, isToken := SplitToken(id)
	if !isToken {
		return r
	}
	t, err := c.Token(id)
	switch {
	case err != nil:
		r.cfg = &Config{}
	case !t.Separate:
		r = c.Privileges(owner)
		r.id = id
	default:
		r.owner = c.Privileges(owner)
	}
	return r
}

// ID returns the user or token that has these privileges.
func (r *Privileges) ID() string { return r.id }

// holder returns the subject whose ACL entries apply: for a token without privilege separation, its user.
func (r *Privileges) holder() string {
	if owner, _, isToken := SplitToken(r.id); isToken && r.owner == nil {
		return owner
	}
	return r.id
}

// Has reports whether privilege is granted on path, which need not be normalized.
func (r *Privileges) Has(path, privilege string) bool {
	_, ok := r.On(path)[privilege]
	return ok
}

// On returns the privileges on path. The caller must not modify them.
func (r *Privileges) On(path string) Grants {
	path, ok := NormalizePath(path)
	if !ok {
		return nil
	}
	cacheKey := path
	if i := strings.LastIndexByte(path, '/'); i > 0 && !r.hasOwnGrants(path) {
		cacheKey = path[:i] + "/*" // cannot collide: no path contains a star
	}
	if known, ok := r.cache[cacheKey]; ok {
		return known
	}
	r.cache[cacheKey] = r.compute(path)
	return r.cache[cacheKey]
}

// hasOwnGrants reports whether the privileges on path can differ from its siblings', because of an ACL entry or a pool.
func (r *Privileges) hasOwnGrants(path string) bool {
	return r.cfg.ACL[path] != nil || r.pooled()[path] != nil || r.owner != nil && r.owner.hasOwnGrants(path)
}

func (r *Privileges) pooled() map[string]Grants {
	if r.pools == nil {
		r.pools = r.cfg.poolRoles(r.holder())
	}
	return r.pools
}

func (r *Privileges) compute(path string) Grants {
	out := Grants{}
	if r.holder() == Root {
		for p := range r.cfg.Roles[Administrator] {
			out[p] = true
		}
		return out
	}
	for role, propagate := range r.roles(path) {
		for p := range r.cfg.Roles[role] {
			out[p] = out[p] || propagate
		}
	}
	if r.owner == nil || r.owner.id == Root {
		return out
	}
	users := r.owner.On(path)
	maps.DeleteFunc(out, func(p string, _ bool) bool { _, both := users[p]; return !both })
	for p := range out {
		out[p] = out[p] && users[p]
	}
	return out
}

// roles returns the roles on path from the ACL, and from the pools that its guest or storage is in.
func (r *Privileges) roles(path string) Grants {
	roles := r.cfg.rolesOn(r.holder(), path)
	pooled := r.pooled()[path]
	if _, none := roles[NoAccess]; none || pooled == nil {
		return roles
	}
	if _, none := pooled[NoAccess]; none {
		return Grants{NoAccess: false}
	}
	for role := range pooled {
		if _, direct := roles[role]; !direct {
			roles[role] = false
		}
	}
	return roles
}

func (c *Config) poolRoles(subject string) map[string]Grants {
	out := map[string]Grants{}
	for name, p := range c.Pools {
		roles := c.rolesOn(subject, "/pool/"+name)
		var members []string
		for id := range p.Guests {
			members = append(members, "/vms/"+id.String())
		}
		for storage := range p.Storages {
			members = append(members, "/storage/"+storage)
		}
		for _, path := range members {
			if out[path] == nil && len(roles) > 0 {
				out[path] = Grants{}
			}
			maps.Copy(out[path], roles)
		}
	}
	return out
}

// rolesOn walks from "/" down to path. Grants on a deeper path replace inherited ones. On each path, grants to the
// token or user take precedence over those to its groups.
func (c *Config) rolesOn(subject, path string) Grants {
	roles := Grants{}
	for _, step := range pathPrefixes(path) {
		e := c.ACL[step]
		if e == nil {
			continue
		}
		holds := func(from ...Grants) bool {
			found := Grants{}
			for _, grants := range from {
				for role, propagate := range grants {
					if propagate || step == path {
						found[role] = found[role] || propagate
					}
				}
			}
			if len(found) > 0 {
				roles = found
			}
			return len(found) > 0
		}
		if holds(e.Tokens[subject]) || holds(e.Users[subject]) {
			continue
		}
		var groups []Grants
		for name, grants := range e.Groups {
			if g := c.Groups[name]; g != nil && g.Members[subject] {
				groups = append(groups, grants)
			}
		}
		holds(groups...)
	}
	if propagate, none := roles[NoAccess]; none {
		return Grants{NoAccess: propagate}
	}
	return roles
}

// pathPrefixes returns the paths from "/" to path: "/", "/vms", "/vms/100".
func pathPrefixes(path string) []string {
	out := []string{"/"}
	for i := 1; i < len(path); i++ {
		if path[i] == '/' {
			out = append(out, path[:i])
		}
	}
	if path != "/" {
		out = append(out, path)
	}
	return out
}

// Everywhere returns the privileges on the top-level paths and on all paths that user.cfg names, omitting paths without
// any.
func (r *Privileges) Everywhere() map[string]Grants {
	out := map[string]Grants{}
	add := func(path string) {
		if grants := r.On(path); len(grants) > 0 {
			out[path] = grants
		}
	}
	for path := range strings.FieldsSeq("/ /access /access/groups /nodes /pool /sdn /storage /vms") {
		add(path)
	}
	for path := range r.cfg.ACL {
		add(path)
	}
	for _, p := range r.cfg.Pools {
		for id := range p.Guests {
			add("/vms/" + id.String())
		}
		for storage := range p.Storages {
			add("/storage/" + storage)
		}
	}
	return out
}

// Capabilities tells a user interface what to offer: for each area of the API, the privileges granted anywhere in it.
func (r *Privileges) Capabilities() map[string]map[string]bool {
	parts := map[string]string{ // area → prefixes of its privileges
		"vms": "VM. Permissions.Modify", "access": "User. Group. Permissions.Modify",
		"storage": "Datastore. Permissions.Modify",
		"nodes":   "Sys. Permissions.Modify", "sdn": "SDN. Permissions.Modify", "dc": "Sys.Audit Sys.Modify SDN.",
		"mapping": "Mapping. Permissions.Modify",
	}
	out := map[string]map[string]bool{}
	for part := range parts {
		out[part] = map[string]bool{}
	}
	record := func(part string, grants Grants) {
		for p := range grants {
			for begin := range strings.FieldsSeq(parts[part]) {
				if strings.HasPrefix(p, begin) {
					out[part][p] = true
				}
			}
		}
	}
	paths := strings.Fields("/ /nodes /access/groups /vms /storage /sdn /mapping")
	for path := range r.cfg.ACL {
		paths = append(paths, path)
	}
	for _, path := range paths {
		top, _, _ := strings.Cut(path[1:], "/")
		switch top {
		case "":
			record("dc", r.On(path))
		case "pool":
			record("vms", r.On(path))
			record("storage", r.On(path))
		default:
			record(top, r.On(path))
		}
	}
	return out
}
