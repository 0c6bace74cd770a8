package access

import (
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
)

// MayActAs returns nil if the caller may change a user's password, tokens or second factors, which would let it log in
// as that user. The user must have no privilege that the caller lacks, except those of groups that the caller could
// join itself; see [Privileges.MayJoin].
func (r *Privileges) MayActAs(user string) error {
	if r.id == Root || r.id == user {
		return nil
	}
	managed := slices.DeleteFunc(r.cfg.GroupsOf(user), func(group string) bool {
		return !r.Has("/access/groups/"+group, "User.Modify") && !r.Has("/access/groups", "User.Modify")
	})
	if !r.covers(r.cfg.Privileges(user), r.cfg.memberOf(managed)) {
		return model.Errorf(model.ErrForbidden,
			"%s (%s has privileges that you lack); ask an administrator who has them",
			permissionDenied, user)
	}
	return nil
}

// MayJoin returns nil if the caller may add a user to groups that it manages. Membership grants a group's privileges,
// so the caller must itself have those among them that go beyond the role PVEAdmin, such as Permissions.Modify.
func (r *Privileges) MayJoin(user string, groups []string) error {
	for _, group := range groups {
		if g := r.cfg.Groups[group]; r.id == Root || g == nil || g.Members[user] {
			continue
		}
		if member := r.cfg.memberOf([]string{group}); !r.covers(member, member) {
			return model.Errorf(model.ErrForbidden,
				"%s (group %s has administrative privileges that you lack); ask an administrator who has them",
				permissionDenied, group)
		}
	}
	return nil
}

// memberOf returns the privileges of a user who has only those of the given groups.
func (c *Config) memberOf(groups []string) *Privileges {
	const nobody = "member" // cannot be a real user, because it has no realm
	with := &Config{Groups: map[string]*Group{}, Pools: c.Pools, Roles: c.Roles, ACL: c.ACL}
	for _, group := range groups {
		with.Groups[group] = &Group{Members: map[string]bool{nobody: true}}
	}
	return with.Privileges(nobody)
}

// covers reports whether r has or may grant each privilege of other. A privilege of the role PVEAdmin also counts if
// delegated has it.
func (r *Privileges) covers(other, delegated *Privileges) bool {
	// a caller who can grant everything is not limited by a narrower role on a subpath
	if r.On("/")[permissionsModify] {
		return true
	}
	for path, grants := range other.Everywhere() {
		isLeaf := strings.HasPrefix(path, "/vms/") || strings.HasPrefix(path, "/storage/")
		for privilege := range grants {
			has := func(subject *Privileges, name string) bool {
				propagates, ok := subject.On(path)[name]
				return ok && (propagates || isLeaf || !grants[privilege])
			}
			if !has(r, privilege) && !has(r, permissionsModify) &&
				(!r.cfg.Roles["PVEAdmin"][privilege] || !has(delegated, privilege)) {
				return false
			}
		}
	}
	return true
}
