package access

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/quota"
)

// Config is what user.cfg says. Its maps are never nil after [Parse]. Whoever shares one with others does not change it.
type Config struct {
	Users  map[string]*User // by "name@realm"; Root is always there
	Groups map[string]*Group
	Pools  map[string]*Pool           // "a/b" is inside "a"
	Roles  map[string]map[string]bool // the privileges of each role, the built-in ones among them
	ACL    map[string]*Entry          // by path

	identities map[string]int64 // by user; see [IdentitiesFile]
}

// User is a person or a program with a name.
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
	// Separate: it may do what both the user and its own entries of the access control list allow. Otherwise it may do what the user may.
	Separate bool
}

// Group is a set of users.
type Group struct {
	Members map[string]bool
	Comment string
}

// Pool is a set of guests and storages. Who has rights on "/pool/<name>" has them on its members.
type Pool struct {
	Comment  string
	Guests   map[model.VMID]bool // a guest is in one pool at most
	Storages map[string]bool

	// The other fields are kept in [PoolsFile].

	// Limits apply to the guests of this pool and of the pools inside it, together.
	Limits quota.Limits
	// CreatedNetwork and NetworkGrants are what [Config.SetUp] has added outside the pool.
	CreatedNetwork string
	NetworkGrants  []NetworkGrant
}

// Grants are roles or privileges, each with whether it also holds below the path.
type Grants map[string]bool

// Entry is what an access control list grants on one path: roles by user, group and token.
type Entry struct {
	Users, Groups, Tokens map[string]Grants
}

func newEntry() *Entry {
	return &Entry{Users: map[string]Grants{}, Groups: map[string]Grants{}, Tokens: map[string]Grants{}}
}

func newPool() *Pool { return &Pool{Guests: map[model.VMID]bool{}, Storages: map[string]bool{}} }

// PoolOf names the pool of a guest, "" for none.
func (c *Config) PoolOf(id model.VMID) string {
	for name, p := range c.Pools {
		if p.Guests[id] {
			return name
		}
	}
	return ""
}

// GroupsOf lists the groups of a user, in order.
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

// User returns model.ErrNotFound with the words of Proxmox VE, which clients look for.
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

// MayLogIn says why the user or token cannot be used at now: it does not exist, is disabled or expired. The reason is for the log, not
// for who asks.
func (c *Config) MayLogIn(id string, now time.Time) error {
	owner := id
	if user, _, isToken := SplitToken(id); isToken {
		owner = user
		t, err := c.Token(id)
		if err != nil {
			return err
		}
		if over(t.Expire, now) {
			return fmt.Errorf("token '%s' expired", id)
		}
	}
	u, err := c.User(owner)
	switch {
	case err != nil:
		return err
	case !u.Enabled:
		return fmt.Errorf("user '%s' is disabled", owner)
	case over(u.Expire, now):
		return fmt.Errorf("user '%s' access expired", owner)
	}
	return nil
}

func over(expire int64, now time.Time) bool { return expire != 0 && expire < now.Unix() }
