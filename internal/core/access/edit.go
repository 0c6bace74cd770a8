package access

import (
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
)

// The methods below modify a private copy of the configuration, which must be discarded after an error. Their errors
// use Proxmox VE's messages where clients match them.

// AddUser creates a user and adds it to groups.
func (c *Config) AddUser(id string, u User, groups []string) error {
	if _, _, ok := SplitUser(id); !ok {
		return model.Invalidf("userid", "value '%s' does not look like a valid user name", id)
	}
	if c.Users[id] != nil {
		return model.Errorf(model.ErrExists, "create user failed: user '%s' already exists", id)
	}
	u.Tokens = map[string]*Token{}
	if err := u.check(); err != nil {
		return err
	}
	c.Users[id] = &u
	return c.Join(id, groups, true)
}

// ChangeUser applies f to a user and validates the result. f must not change Tokens.
func (c *Config) ChangeUser(id string, f func(*User)) error {
	u, err := c.User(id)
	if err != nil {
		return err
	}
	f(u)
	return u.check()
}

func (u *User) check() error {
	if err := checkPlain("email", u.Email); err != nil {
		return err
	}
	return checkPlain("keys", u.Keys)
}

// Join adds a user to groups. Unless keep is set, it removes the user from all other groups.
func (c *Config) Join(id string, groups []string, keep bool) error {
	if !keep {
		for _, g := range c.Groups {
			delete(g.Members, id)
		}
	}
	for _, name := range groups {
		g := c.Groups[name]
		if g == nil {
			return model.Errorf(model.ErrNotFound, "no such group '%s'", name)
		}
		g.Members[id] = true
	}
	return nil
}

// RemoveUser deletes a user with its tokens, memberships and permissions, so that a later user of that name inherits
// nothing.
func (c *Config) RemoveUser(id string) error {
	if id == Root {
		return model.Invalidf("userid", "%s cannot be deleted; disable the user instead", Root)
	}
	u, err := c.User(id)
	if err != nil {
		return err
	}
	for name := range u.Tokens {
		c.pruneACL(func(e *Entry) { delete(e.Tokens, id+"!"+name) })
	}
	c.pruneACL(func(e *Entry) { delete(e.Users, id) })
	delete(c.Users, id)
	return c.Join(id, nil, false)
}

// maxTokens is the limit per user. Any user can create tokens, and user.cfg must not grow without bound.
const maxTokens = 100

// AddToken creates a token; id is "name@realm!token".
func (c *Config) AddToken(id string, t Token) error {
	owner, name, ok := SplitToken(id)
	if !ok {
		return model.Invalidf("tokenid",
			"invalid token name '%s'; start with a letter, followed by letters, digits, '.', '-' or '_'", id)
	}
	u, err := c.User(owner)
	if err != nil {
		return err
	}
	if u.Tokens[name] != nil {
		return model.Invalidf("tokenid", "Token already exists.")
	}
	if len(u.Tokens) >= maxTokens {
		return model.Invalidf("tokenid", "user '%s' already has the maximum of %d tokens; remove one first",
			owner, maxTokens)
	}
	before := u.commentBytes()
	u.Tokens[name] = &t
	return u.checkComments(before)
}

// CommentToken changes a token's comment.
func (c *Config) CommentToken(id, comment string) error {
	t, err := c.Token(id)
	if err != nil {
		return err
	}
	owner, _, _ := SplitToken(id)
	before := c.Users[owner].commentBytes()
	t.Comment = comment
	return c.Users[owner].checkComments(before)
}

// maxComments bounds the encoded size of all of a user's token comments, in bytes. All users share user.cfg, which is
// full at some ten thousand lines.
const maxComments = 8 << 10

func (u *User) commentBytes() (sum int) {
	for _, t := range u.Tokens {
		sum += len(encode(t.Comment))
	}
	return sum
}

// checkComments refuses comments that have grown beyond the limit.
func (u *User) checkComments(before int) error {
	if u.commentBytes() > max(maxComments, before) {
		return model.Invalidf("comment",
			"the comments of a user's tokens are limited to %d KiB in total; use a shorter comment", maxComments>>10)
	}
	return nil
}

// RemoveToken deletes a token and its permissions.
func (c *Config) RemoveToken(id string) error {
	if _, err := c.Token(id); err != nil {
		return err
	}
	owner, name, _ := SplitToken(id)
	delete(c.Users[owner].Tokens, name)
	c.pruneACL(func(e *Entry) { delete(e.Tokens, id) })
	return nil
}

// AddGroup creates an empty group.
func (c *Config) AddGroup(name, comment string) error {
	if !plainID.MatchString(name) {
		return model.Invalidf("groupid", "group name '%s' contains invalid characters", name)
	}
	if c.Groups[name] != nil {
		return model.Errorf(model.ErrExists, "create group failed: group '%s' already exists", name)
	}
	c.Groups[name] = &Group{Members: map[string]bool{}, Comment: comment}
	return nil
}

// RemoveGroup deletes a group and its permissions.
func (c *Config) RemoveGroup(name string) error {
	if c.Groups[name] == nil {
		return model.Errorf(model.ErrNotFound, "delete group failed: group '%s' does not exist", name)
	}
	delete(c.Groups, name)
	c.pruneACL(func(e *Entry) { delete(e.Groups, name) })
	return nil
}

// SetRole replaces a role's privileges or, with add, extends them. With create, the role must be new; otherwise it must
// exist.
func (c *Config) SetRole(name string, privileges []string, create, add bool) error {
	switch {
	case !plainID.MatchString(name):
		return model.Invalidf("roleid", "role name '%s' contains invalid characters", name)
	case IsBuiltin(name) && !create:
		return model.Invalidf("roleid", "auto-generated role '%s' cannot be modified", name)
	case create && c.Roles[name] != nil:
		return model.Errorf(model.ErrExists, "create role failed: role '%s' already exists", name)
	case !create && c.Roles[name] == nil:
		return model.Errorf(model.ErrNotFound, "role '%s' does not exist", name)
	}
	role := map[string]bool{}
	if add {
		role = maps.Clone(c.Roles[name])
	}
	for _, p := range privileges {
		if p == "VM.Monitor" { // most guides for Terraform and Packer list it
			return model.Invalidf("privs", "invalid privilege '%s': Proxmox VE 9 has dropped it; leave it out, "+
				"and add VM.GuestAgent.Audit if the role must read a guest's addresses", p)
		}
		if !c.Roles[Administrator][p] {
			return model.Invalidf("privs", "invalid privilege '%s'", p)
		}
		role[p] = true
	}
	c.Roles[name] = role
	return nil
}

// RemoveRole deletes a role and its ACL entries.
func (c *Config) RemoveRole(name string) error {
	if IsBuiltin(name) {
		return model.Invalidf("roleid", "auto-generated role '%s' can not be deleted", name)
	}
	if c.Roles[name] == nil {
		return model.Errorf(model.ErrNotFound, "role '%s' does not exist", name)
	}
	delete(c.Roles, name)
	c.pruneACL(func(e *Entry) {
		for _, subject := range []map[string]Grants{e.Users, e.Groups, e.Tokens} {
			for _, roles := range subject {
				delete(roles, name)
			}
		}
	})
	return nil
}

// pruneACL applies f to every ACL entry, and then deletes the empty entries.
func (c *Config) pruneACL(f func(*Entry)) {
	for path, e := range c.ACL {
		f(e)
		for _, subject := range []map[string]Grants{e.Users, e.Groups, e.Tokens} {
			maps.DeleteFunc(subject, func(_ string, roles Grants) bool { return len(roles) == 0 })
		}
		if len(e.Users)+len(e.Groups)+len(e.Tokens) == 0 {
			delete(c.ACL, path)
		}
	}
}

// ACLChange grants or revokes all of Roles for all listed users, groups and tokens on one path.
type ACLChange struct {
	Path                  string
	Users, Groups, Tokens []string
	Roles                 []string
	Propagate             bool
	Remove                bool
}

// Grant applies an ACL change on behalf of by. Without Permissions.Modify on the path, a caller can grant and revoke
// only its own privileges.
func (c *Config) Grant(by *Privileges, g ACLChange) error {
	path, ok := NormalizePath(g.Path)
	if !ok || !g.Remove && !grantable.MatchString(path) {
		return model.Invalidf("path", "invalid ACL path '%s'", g.Path)
	}
	subject, err := c.grantees(g)
	if err != nil {
		return err
	}
	for _, role := range g.Roles {
		if c.Roles[role] == nil {
			return model.Errorf(model.ErrNotFound, "role '%s' does not exist", role)
		}
		if err := c.mayGrantRole(by.On(path), role, g); err != nil {
			return err
		}
		for _, id := range subject {
			if !g.Remove {
				c.grant(path, id, role, g.Propagate)
			}
		}
	}
	if g.Remove {
		c.revoke(path, g)
	}
	return nil
}

func (c *Config) grantees(g ACLChange) ([]string, error) {
	var out []string
	for _, name := range g.Groups {
		if c.Groups[name] == nil {
			return nil, model.Errorf(model.ErrNotFound, "group '%s' does not exist", name)
		}
		out = append(out, "@"+name)
	}
	for _, id := range g.Users {
		if c.Users[id] == nil {
			return nil, model.Errorf(model.ErrNotFound, "user '%s' does not exist", id)
		}
		out = append(out, id)
	}
	for _, id := range g.Tokens {
		if _, err := c.Token(id); err != nil {
			return nil, err
		}
		out = append(out, id)
	}
	if len(out) == 0 {
		return nil, model.Invalidf("users", "either 'users', 'groups' or 'tokens' is required.")
	}
	return out, nil
}

func (c *Config) mayGrantRole(own Grants, role string, g ACLChange) error {
	if _, all := own[permissionsModify]; all {
		return nil
	}
	verb := "add"
	if g.Remove {
		verb = "remove"
	}
	if role == NoAccess {
		return model.Invalidf("role", "Cannot %s role '%s' - requires 'Permissions.Modify'", verb, role)
	}
	for p := range c.Roles[role] {
		propagated, has := own[p]
		if !has {
			return model.Invalidf("role",
				"Cannot %s role '%s' - requires 'Permissions.Modify' or superset of privileges.", verb, role)
		}
		if g.Propagate && !propagated && !g.Remove {
			return model.Invalidf("role", "Cannot add role '%s' with propagation - requires 'Permissions.Modify' or "+
				"propagated superset of privileges.", role)
		}
	}
	return nil
}

func (c *Config) revoke(path string, g ACLChange) {
	e := c.ACL[path]
	if e == nil {
		return
	}
	for _, from := range []struct {
		grants map[string]Grants
		who    []string
	}{{e.Users, g.Users}, {e.Groups, g.Groups}, {e.Tokens, g.Tokens}} {
		for _, id := range from.who {
			maps.DeleteFunc(from.grants[id], func(role string, _ bool) bool { return slices.Contains(g.Roles, role) })
		}
	}
	c.pruneACL(func(*Entry) {})
}
