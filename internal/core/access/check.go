package access

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Check is the permission requirement of a request. Its forms are those of Proxmox VE's schema: [Anybody], [LoggedIn],
// [RootOnly], [All], [AnyOf], [Needs], [Self], [AllocateUser], [UserGroup] and [Grant].
type Check interface {
	// allows returns nil, model.ErrForbidden, or model.ErrNotFound if the request names a user that does not exist.
	allows(r *Privileges, params map[string]string) error
}

type (
	// Anybody allows all requests, even without a login.
	Anybody struct{}
	// LoggedIn allows every user and token. The handler must filter its response.
	LoggedIn struct{}
	// RootOnly allows only Root, and not Root's tokens. Every other check also allows Root.
	RootOnly struct{}
	// All requires every check to pass.
	All []Check
	// AnyOf requires at least one check to pass.
	AnyOf []Check
	// Needs requires privileges on a path, in which "{name}" is replaced by a parameter.
	Needs struct {
		Path       string
		Privileges []string
		Any        bool   // one of them suffices
		Param      string // a parameter without which the check fails
	}
	// Self requires the parameter userid to be the caller. A token does not count as its user.
	Self struct{}
	// AllocateUser requires Realm.AllocateUser on the realm of the parameter userid.
	AllocateUser struct{}
	// UserGroup requires one of the privileges on all groups, or on a group of the user in the parameter userid.
	UserGroup struct {
		Privileges []string
		// Groups is "create" or "update" if the parameter groups lists the user's future groups, each of which requires
		// the privilege. With "create", the user does not exist yet.
		Groups string
	}
	// Grant requires the privilege to change the permissions on a path.
	Grant struct{ Path string }
)

// Allow returns nil if a request with these parameters is allowed. r is nil for an unauthenticated client.
func Allow(c Check, r *Privileges, params map[string]string) error {
	if _, open := c.(Anybody); open || r != nil && r.id == Root {
		return nil
	}
	if r == nil {
		return forbidden("user != null")
	}
	return c.allows(r, params)
}

// permissionDenied is Proxmox VE's message, which clients match.
const permissionDenied = "Permission check failed"

// forbidden returns an ErrForbidden that names the missing permission.
func forbidden(what string) error {
	return model.Errorf(model.ErrForbidden, "%s (%s)", permissionDenied, what)
}

// missing describes what would satisfy a check that has failed with err. It depends only on the request and on the
// caller's privileges, so it does not reveal which objects exist.
func missing(c Check, r *Privileges, params map[string]string, err error) string {
	switch c := c.(type) {
	case Self:
		return "user != " + params["userid"]
	case UserGroup:
		return "/access/groups or a group of that user, " + strings.Join(c.Privileges, "|")
	case All:
		for _, one := range c {
			if err := one.allows(r, params); err != nil {
				return missing(one, r, params, err)
			}
		}
	}
	if what, ok := strings.CutPrefix(err.Error(), permissionDenied+" ("); ok {
		return strings.TrimSuffix(what, ")")
	}
	return err.Error()
}

func (Anybody) allows(*Privileges, map[string]string) error  { return nil }
func (LoggedIn) allows(*Privileges, map[string]string) error { return nil }
func (RootOnly) allows(*Privileges, map[string]string) error { return forbidden("user != root@pam") }

func (c All) allows(r *Privileges, params map[string]string) error {
	for _, one := range c {
		if err := one.allows(r, params); err != nil {
			return err
		}
	}
	return nil
}

func (c AnyOf) allows(r *Privileges, params map[string]string) error {
	var ways []string
	for _, one := range c {
		err := one.allows(r, params)
		if err == nil {
			return nil
		}
		if way := missing(one, r, params, err); !slices.Contains(ways, way) {
			ways = append(ways, way)
		}
	}
	return forbidden(strings.Join(ways, "; or "))
}

var placeholder = regexp.MustCompile(`\{[^}]*\}`)

func fill(path string, params map[string]string) string {
	return placeholder.ReplaceAllStringFunc(path, func(name string) string { return params[strings.Trim(name, "{}")] })
}

func (c Needs) allows(r *Privileges, params map[string]string) error {
	if _, given := params[c.Param]; c.Param != "" && !given {
		separator := map[bool]string{false: " and ", true: "|"}[c.Any]
		return forbidden(c.Path + ", " + strings.Join(c.Privileges, separator) + " with the parameter '" + c.Param +
			"'")
	}
	return r.need(fill(c.Path, params), c.Any, c.Privileges...)
}

// Need returns model.ErrForbidden unless all privileges are granted on path.
func (r *Privileges) Need(path string, privileges ...string) error {
	return r.need(path, false, privileges...)
}

// NeedAny returns model.ErrForbidden unless one of the privileges is granted on path.
func (r *Privileges) NeedAny(path string, privileges ...string) error {
	return r.need(path, true, privileges...)
}

func (r *Privileges) need(path string, one bool, privileges ...string) error {
	if normal, ok := NormalizePath(path); ok {
		path = normal
	}
	has := func(p string) bool { return r.Has(path, p) }
	if one {
		if slices.ContainsFunc(privileges, has) {
			return nil
		}
		return forbidden(path + ", " + strings.Join(privileges, "|"))
	}
	for _, p := range privileges {
		if !has(p) {
			return forbidden(path + ", " + p)
		}
	}
	return nil
}

func (c Self) allows(r *Privileges, params map[string]string) error {
	if _, err := r.cfg.User(params["userid"]); err != nil {
		return err
	}
	if params["userid"] != r.id {
		return forbidden(missing(c, r, params, nil))
	}
	return nil
}

func (AllocateUser) allows(r *Privileges, params map[string]string) error {
	_, realm, ok := SplitUser(params["userid"])
	if !ok {
		return model.Invalidf("userid", "value '%s' does not look like a valid user name", params["userid"])
	}
	return r.Need("/access/realm/"+realm, "Realm.AllocateUser")
}

func (c UserGroup) allows(r *Privileges, params map[string]string) error {
	user := params["userid"]
	if c.Groups != "create" {
		if _, err := r.cfg.User(user); err != nil {
			return err
		}
	}
	const all = "/access/groups"
	everywhere := r.NeedAny(all, c.Privileges...)
	if everywhere == nil {
		return nil
	}
	if c.Groups != "" {
		groups := pveconf.SplitList(params["groups"])
		if len(groups) == 0 {
			return everywhere
		}
		for _, g := range groups {
			if err := r.NeedAny(all+"/"+g, c.Privileges...); err != nil || r.cfg.Groups[g] == nil {
				return forbidden(all + "/" + g + ", " + strings.Join(c.Privileges, "|"))
			}
		}
	}
	if c.Groups == "create" || slices.Contains(r.UsersWith(c.Privileges...), user) {
		return nil
	}
	return forbidden(missing(c, r, params, nil))
}

// UsersWith returns the sorted members of all groups on which one of the privileges is granted.
func (r *Privileges) UsersWith(privileges ...string) []string {
	members := map[string]bool{}
	for name, g := range r.cfg.Groups {
		if r.NeedAny("/access/groups/"+name, privileges...) == nil {
			maps.Copy(members, g.Members)
		}
	}
	return slices.Sorted(maps.Keys(members))
}

func (c Grant) allows(r *Privileges, params map[string]string) error {
	return r.MayGrant(fill(c.Path, params))
}

// MayGrant returns nil if the caller may change the permissions on path. [Config.Grant] decides which roles.
func (r *Privileges) MayGrant(path string) error {
	path, ok := NormalizePath(path)
	if !ok {
		return forbidden("invalid ACL path, " + permissionsModify)
	}
	enough := []string{permissionsModify}
	for below, privilege := range map[string]string{
		"/storage/": "Datastore.Allocate", "/vms/": "VM.Allocate", "/pool/": "Pool.Allocate",
	} {
		if strings.HasPrefix(path, below) {
			enough = append(enough, privilege)
		}
	}
	return r.NeedAny(path, enough...)
}
