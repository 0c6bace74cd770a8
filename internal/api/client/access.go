package client

import (
	"context"
	"net/url"
	"strings"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
)

// User is a row of `user list`.
type User struct {
	ID      string `json:"userid"`
	Enabled int    `json:"enable"`
	Expire  int64  `json:"expire"` // Unix seconds, 0 for never
	Groups  string `json:"groups"` // comma-separated
	Email   string `json:"email,omitempty"`
	Comment string `json:"comment,omitempty"`
}

// Users lists all users.
func (c *Client) Users(ctx context.Context) (list []User, err error) {
	return list, c.get(ctx, "/access/users", url.Values{"full": {"1"}}, &list)
}

// AddUser creates a user. settings are Proxmox VE API parameters; password is "" for a PAM user.
func (c *Client) AddUser(ctx context.Context, id, password string, settings map[string]string) error {
	v := values("userid", id, "password", password)
	for k, s := range settings {
		v.Set(k, s)
	}
	return c.post(ctx, "/access/users", v, nil)
}

// SetUser changes settings of a user.
func (c *Client) SetUser(ctx context.Context, id string, settings map[string]string) error {
	v := url.Values{}
	for k, s := range settings {
		v.Set(k, s)
	}
	return c.put(ctx, "/access/users/"+esc(id), v, nil)
}

// SetPassword changes the password of a user in the pve realm.
func (c *Client) SetPassword(ctx context.Context, id, password string) error {
	return c.put(ctx, "/access/password", url.Values{"userid": {id}, "password": {password}}, nil)
}

// RemoveUser deletes a user with all tokens and permissions. It first checks that the user exists, because the API
// would silently accept a mistyped name.
func (c *Client) RemoveUser(ctx context.Context, id string) error {
	if err := c.get(ctx, "/access/users/"+esc(id), nil, nil); err != nil {
		return err
	}
	return c.del(ctx, "/access/users/"+esc(id), nil, nil)
}

// Token is a row of `token list`.
type Token struct {
	Name    string `json:"tokenid"`
	Expire  int64  `json:"expire"`
	PrivSep int    `json:"privsep"`
	Comment string `json:"comment,omitempty"`
}

// tokenPath takes "name@realm!token".
func tokenPath(id string) string {
	user, name, _ := strings.Cut(id, "!")
	return "/access/users/" + esc(user) + "/token/" + esc(name)
}

// Tokens lists the tokens of a user.
func (c *Client) Tokens(ctx context.Context, user string) (list []Token, err error) {
	return list, c.get(ctx, "/access/users/"+esc(user)+"/token", nil, &list)
}

// AddToken creates the token "name@realm!token" and returns its secret, which cannot be retrieved again.
func (c *Client) AddToken(ctx context.Context, id string, settings map[string]string) (secret string, err error) {
	v := url.Values{}
	for k, s := range settings {
		v.Set(k, s)
	}
	var result struct{ Value string }
	err = c.post(ctx, tokenPath(id), v, &result)
	return result.Value, err
}

// SetToken changes a token's settings and keeps its secret.
func (c *Client) SetToken(ctx context.Context, id string, settings map[string]string) error {
	v := url.Values{}
	for k, s := range settings {
		v.Set(k, s)
	}
	return c.put(ctx, tokenPath(id), v, nil)
}

// RemoveToken deletes a token.
func (c *Client) RemoveToken(ctx context.Context, id string) error {
	return c.del(ctx, tokenPath(id), nil, nil)
}

// ACLEntry is a row of `acl list`.
type ACLEntry struct {
	Path      string `json:"path"`
	Type      string `json:"type"` // user, group or token
	Who       string `json:"ugid"`
	Role      string `json:"roleid"`
	Propagate int    `json:"propagate"`
}

// ACL lists the access control entries.
func (c *Client) ACL(ctx context.Context) (list []ACLEntry, err error) {
	return list, c.get(ctx, "/access/acl", nil, &list)
}

// Grant grants a role on a path to "name@realm", "name@realm!token" or "@group". With remove, it revokes the role.
func (c *Client) Grant(ctx context.Context, path, subject, role string, propagate, remove bool) error {
	v := values("path", path, "roles", role, "delete", boolParam(remove))
	if !propagate {
		v.Set("propagate", "0")
	}
	switch {
	case strings.HasPrefix(subject, "@"):
		v.Set("groups", subject[1:])
	case strings.Contains(subject, "!"):
		v.Set("tokens", subject)
	default:
		v.Set("users", subject)
	}
	return c.put(ctx, "/access/acl", v, nil)
}

// Role is a row of `role list`.
type Role struct {
	Name       string `json:"roleid"`
	Privileges string `json:"privs"` // comma-separated
	Builtin    int    `json:"special"`
}

// Roles lists the roles, including the built-in ones.
func (c *Client) Roles(ctx context.Context) (list []Role, err error) {
	return list, c.get(ctx, "/access/roles", nil, &list)
}

// AddRole creates a role with comma-separated privileges.
func (c *Client) AddRole(ctx context.Context, name, privileges string) error {
	return c.post(ctx, "/access/roles", url.Values{"roleid": {name}, "privs": {privileges}}, nil)
}

// SetRole replaces a role's privileges or, with add, extends them. They are comma-separated.
func (c *Client) SetRole(ctx context.Context, name, privileges string, add bool) error {
	return c.put(ctx, "/access/roles/"+esc(name), values("privs", privileges, "append", boolParam(add)), nil)
}

// RemoveRole deletes a role and its ACL entries.
func (c *Client) RemoveRole(ctx context.Context, name string) error {
	return c.del(ctx, "/access/roles/"+esc(name), nil, nil)
}

// Group is a row of `group list`.
type Group struct {
	Name    string `json:"groupid"`
	Users   string `json:"users"` // comma-separated
	Comment string `json:"comment,omitempty"`
}

// Groups lists the groups of users.
func (c *Client) Groups(ctx context.Context) (list []Group, err error) {
	return list, c.get(ctx, "/access/groups", nil, &list)
}

// AddGroup creates an empty group.
func (c *Client) AddGroup(ctx context.Context, name, comment string) error {
	return c.post(ctx, "/access/groups", values("groupid", name, "comment", comment), nil)
}

// SetGroup changes a group's comment.
func (c *Client) SetGroup(ctx context.Context, name, comment string) error {
	return c.put(ctx, "/access/groups/"+esc(name), url.Values{"comment": {comment}}, nil)
}

// RemoveGroup deletes a group and its permissions, but not its members.
func (c *Client) RemoveGroup(ctx context.Context, name string) error {
	return c.del(ctx, "/access/groups/"+esc(name), nil, nil)
}

// Pool is a row of `pool list`.
type Pool struct {
	Name    string `json:"poolid"`
	Comment string `json:"comment,omitempty"`
	// Network is the guest network that [Client.SetUpPool] has created for the pool. Only [Client.Pools] fills it in.
	Network string `json:"network,omitempty"`
	Members []struct {
		ID string `json:"id"` // "qemu/100", "storage/n1/nas"
	} `json:"members,omitempty"`
	// Usage is nil in a list if the pool has no limits.
	Usage  *quota.Usage `json:"usage,omitempty"`
	Limits quota.Limits `json:"limits,omitempty"`
}

// Pools lists the pools, without their members.
func (c *Client) Pools(ctx context.Context) (list []Pool, err error) {
	return list, c.get(ctx, "/pools", nil, &list)
}

// Pool returns a pool with its members.
func (c *Client) Pool(ctx context.Context, name string) (p Pool, err error) {
	list := []Pool{}
	if err := c.get(ctx, "/pools", url.Values{"poolid": {name}}, &list); err != nil || len(list) == 0 {
		return p, err
	}
	return list[0], nil
}

// AddPool creates an empty pool.
func (c *Client) AddPool(ctx context.Context, name, comment string) error {
	return c.post(ctx, "/pools", values("poolid", name, "comment", comment), nil)
}

// RemovePool deletes an empty pool.
func (c *Client) RemovePool(ctx context.Context, name string) error {
	return c.del(ctx, "/pools", url.Values{"poolid": {name}}, nil)
}

// ChangePool adds comma-separated guests and storages to a pool or, with remove, removes them. move allows taking a
// guest from another pool.
func (c *Client) ChangePool(ctx context.Context, name, guests, storages string, remove, move bool) error {
	form := values("poolid", name, "vms", guests, "storage", storages, "delete", boolParam(remove), "allow-move",
		boolParam(move))
	return c.put(ctx, "/pools", form, nil)
}

// OnlyPool returns the only pool in which the caller may create a guest with this ID. It is "" if there are several, or
// if the caller may create the guest without a pool.
func (c *Client) OnlyPool(ctx context.Context, id model.VMID) (string, error) {
	var granted map[string]map[string]int
	if err := c.get(ctx, "/sauh/session/permissions", nil, &granted); err != nil {
		return "", err
	}
	var pools []string
	for path, privileges := range granted {
		if _, may := privileges["VM.Allocate"]; !may {
			continue
		}
		if pool, ok := strings.CutPrefix(path, "/pool/"); ok {
			pools = append(pools, pool)
		} else if path == "/" || path == "/vms" || path == "/vms/"+id.String() {
			return "", nil
		}
	}
	if len(pools) != 1 {
		return "", nil
	}
	return pools[0], nil
}

// RevokeOwnToken deletes the token that this client authenticates with.
func (c *Client) RevokeOwnToken(ctx context.Context) error {
	return c.del(ctx, "/sauh/token", nil, nil)
}
