package access

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// IdentitiesFile holds each user's identity, which distinguishes the user from earlier users of the same name and which
// user.cfg cannot express. Each line is the identity, a time in Unix seconds, and a name. The time increases whenever a
// user of that name is created or deleted.
const IdentitiesFile = "user-identities.cfg"

// ReadIdentities reads [IdentitiesFile]. It skips invalid lines.
func (c *Config) ReadIdentities(text []byte) {
	c.identities = map[string]int64{}
	for line := range strings.Lines(string(text)) {
		number, user, _ := strings.Cut(strings.TrimSpace(line), " ")
		if since, err := strconv.ParseInt(number, 10, 64); err == nil && user != "" {
			c.identities[user] = since
		}
	}
}

func (c *Config) printIdentities() (out []byte) {
	for user, since := range sorted(c.identities) {
		out = fmt.Appendf(out, "%d %s\n", since, user)
	}
	return out
}

// Since returns the identity of a user, or of a token's user, as a time in Unix seconds. Anything older that has this
// user name belongs to a previous user of that name. It is 0 for a user created by an earlier release.
func (c *Config) Since(id string) int64 { return c.identities[userOf(id)] }

// Since is [Config.Since] for the holder of the privileges.
func (r *Privileges) Since() int64 { return r.cfg.Since(r.id) }

func userOf(id string) string {
	if user, _, isToken := SplitToken(id); isToken {
		return user
	}
	return id
}

// RenewIdentities gives a new identity to each user name that was added or removed. before is the previous value of
// [Config.Users].
func (c *Config) RenewIdentities(before map[string]*User, now time.Time) {
	if c.identities == nil {
		c.identities = map[string]int64{}
	}
	for _, users := range []map[string]*User{before, c.Users} {
		for name := range users {
			if (before[name] == nil) != (c.Users[name] == nil) {
				c.identities[name] = max(c.identities[name], now.Unix()) + 1
			}
		}
	}
}

// AddUser is [Config.AddUser], but first deletes the secrets and permissions of an earlier user of that name, which
// remain if that user was removed by editing user.cfg.
func (b *Database) AddUser(id string, u User, groups []string) error {
	if b.Users[id] == nil && b.Config.AddUser(id, User{}, nil) == nil {
		if err := b.RemoveUser(id); err != nil {
			return err
		}
	}
	return b.Config.AddUser(id, u, groups)
}
