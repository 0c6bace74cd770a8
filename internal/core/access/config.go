package access

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
)

// Config is the content of user.cfg. Its maps are never nil after [Parse]. A shared Config must not be modified.
type Config struct {
	Users  map[string]*User // by "name@realm"; always includes Root
	Groups map[string]*Group
	Pools  map[string]*Pool           // "a/b" is nested in "a"
	Roles  map[string]map[string]bool // privileges by role, including the built-in roles
	ACL    map[string]*Entry          // by path

	// by user: a time that distinguishes the user from deleted ones of the same name; see [IdentitiesFile]
	identities map[string]int64
}

// User is an account.
type User struct {
	Enabled                             bool
	Expire                              int64 // Unix seconds, 0 for never
	FirstName, LastName, Email, Comment string
	Keys                                string // kept for Proxmox VE; has no effect
	Tokens                              map[string]*Token
}

// Token lets a program act for a user without the password.
type Token struct {
	Expire  int64 // Unix seconds, 0 for never
	Comment string
	// Separate enables privilege separation: the token has only the privileges that both its user and its own ACL
	// entries grant. Otherwise it has all of its user's.
	Separate bool
}

// Group is a set of users.
type Group struct {
	Members map[string]bool
	Comment string
}

// Pool is a set of guests and storages. Privileges on "/pool/<name>" apply to its members.
type Pool struct {
	Comment  string
	Guests   map[model.VMID]bool // a guest is in at most one pool
	Storages map[string]bool

	// The other fields are kept in [PoolsFile].

	// Limits apply to the guests of this pool and of the pools inside it, together.
	Limits quota.Limits
	// CreatedNetwork and NetworkGrants record the network and the permissions that [Config.SetUp] has added outside the
	// pool, so that they can be removed with it.
	CreatedNetwork string
	NetworkGrants  []NetworkGrant
}

// Grants maps roles or privileges to whether they propagate to subpaths.
type Grants map[string]bool

// Entry has the roles granted on one ACL path, by user, group and token.
type Entry struct {
	Users, Groups, Tokens map[string]Grants
}

func newEntry() *Entry {
	return &Entry{Users: map[string]Grants{}, Groups: map[string]Grants{}, Tokens: map[string]Grants{}}
}

func newPool() *Pool { return &Pool{Guests: map[model.VMID]bool{}, Storages: map[string]bool{}} }

// PoolOf returns a guest's pool, or "".
func (c *Config) PoolOf(id model.VMID) string {
	for name, p := range c.Pools {
		if p.Guests[id] {
			return name
		}
	}
	return ""
}

// GroupsOf returns a user's groups, sorted.
func (c *Config) GroupsOf(user string) []string {
	var out []string
	for name, g := range c.Groups {
		if g.Members[user] {
			out = append(out, name)
		}
	}
	slices.Sort(out)
	return out
}

// User returns a user, or model.ErrNotFound with the Proxmox VE message that clients match.
func (c *Config) User(id string) (*User, error) {
	if u := c.Users[id]; u != nil {
		return u, nil
	}
	return nil, model.Errorf(model.ErrNotFound, "no such user ('%s')", id)
}

// Token is [Config.User] for "name@realm!token".
func (c *Config) Token(id string) (*Token, error) {
	owner, name, ok := SplitToken(id)
	if !ok {
		return nil, model.Invalidf("tokenid", "invalid token ID '%s'; use the form name@realm!token", id)
	}
	u, err := c.User(owner)
	if err != nil {
		return nil, err
	}
	if t := u.Tokens[name]; t != nil {
		return t, nil
	}
	return nil, model.Errorf(model.ErrNotFound, "no such token '%s' for user '%s'", name, owner)
}

// MayLogIn returns an error if the user or token does not exist, is disabled, or has expired at now. The reason is for
// the log and must not reach the client.
func (c *Config) MayLogIn(id string, now time.Time) error {
	owner := id
	if user, _, isToken := SplitToken(id); isToken {
		owner = user
		t, err := c.Token(id)
		if err != nil {
			return err
		}
		if isExpired(t.Expire, now) {
			return fmt.Errorf("token '%s' expired", id)
		}
	}
	u, err := c.User(owner)
	switch {
	case err != nil:
		return err
	case !u.Enabled:
		return fmt.Errorf("user '%s' is disabled", owner)
	case isExpired(u.Expire, now):
		return fmt.Errorf("user '%s' access expired", owner)
	}
	return nil
}

func isExpired(expire int64, now time.Time) bool { return expire != 0 && expire < now.Unix() }
