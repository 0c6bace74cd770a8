package access

import (
	"maps"
	"strings"
	"time"
)

// The size limits of [Revocations], which is one record in the store (the cluster's etcd). When one is reached, more
// sessions are revoked than requested: all of the user's, or all of the realm's.
const (
	maxLogoutsOfUser = 64
	maxLogouts       = 4096
	maxRevokedUsers  = 4096
)

// Revocations records the sessions that have ended before their expiry. The zero value has none. The methods that
// change it are idempotent, except for [Revocations.EndUser] and [Revocations.EndChanged].
type Revocations struct {
	// Serial is a counter that orders logins and revocations without comparing the clocks of nodes. It never decreases.
	Serial int64 `json:"serial,omitzero"`
	// Users is indexed by user ID. The entry "@REALM" applies to all users of a realm.
	Users map[string]Revoked `json:"users,omitempty"`
	// Directory has the users who are disabled in their directory, or have recently changed their password there.
	Directory map[string]DirectoryAccount `json:"directory,omitempty"`
	// Hosts has a digest of the system password of pam users, by user and node.
	Hosts map[string]map[string]string `json:"hosts,omitempty"`
}

// Revoked records which sessions of a user have ended.
type Revoked struct {
	// Serial revokes the sessions that have a lower serial.
	Serial int64 `json:"serial,omitzero"`
	// Logouts has the start of each session that was logged out, by its ID.
	Logouts map[string]int64 `json:"logouts,omitempty"`
	// Time is that of the latest change, in Unix seconds.
	Time int64 `json:"time"`
}

// DirectoryAccount is a user's state in a directory.
type DirectoryAccount struct {
	// Disabled is also set if the account has expired or does not exist.
	Disabled bool `json:"disabled,omitzero"`
	// PasswordChanged is in Unix seconds, or 0 if it is unknown.
	PasswordChanged int64 `json:"password-changed,omitzero"`
}

// realmKey returns "@REALM" for a user ID.
func realmKey(user string) string { return user[max(strings.LastIndexByte(user, '@'), 0):] }

// Clone returns a copy that shares nothing with r.
func (r *Revocations) Clone() *Revocations {
	c := &Revocations{Serial: r.Serial, Directory: maps.Clone(r.Directory)}
	for id, u := range r.Users {
		u.Logouts = maps.Clone(u.Logouts)
		put(&c.Users, id, u)
	}
	for id, nodes := range r.Hosts {
		put(&c.Hosts, id, maps.Clone(nodes))
	}
	return c
}

// Begin returns a new session. id must be random.
func (r *Revocations) Begin(user, id string, now time.Time) Session {
	return Session{User: user, ID: id, Start: now.Unix(), Serial: r.Serial}
}

// MinSerial returns the lowest serial that a valid session of the user can have.
func (r *Revocations) MinSerial(user string) int64 {
	return max(r.Users[user].Serial, r.Users[realmKey(user)].Serial)
}

// Check returns ErrSessionEnded if a session has expired or was revoked.
func (r *Revocations) Check(s Session, now time.Time) error {
	revoked := func(user, id string) bool {
		_, loggedOut := r.Users[user].Logouts[id]
		return loggedOut || s.Serial < r.MinSerial(user)
	}
	if now.Sub(time.Unix(s.Start, 0)) >= SessionLifetime || revoked(s.User, s.ID) ||
		s.RootID != "" && revoked(Root, s.RootID) {
		return ErrSessionEnded
	}
	return nil
}

// Disabled reports whether a directory has disabled a user, or the owner of a token.
func (r *Revocations) Disabled(id string) bool {
	if owner, _, isToken := SplitToken(id); isToken {
		id = owner
	}
	return r.Directory[id].Disabled
}

func put[V any](m *map[string]V, key string, value V) {
	if *m == nil {
		*m = map[string]V{}
	}
	(*m)[key] = value
}

// EndUser ends all sessions of a user. If there is no space for another user, it ends those of the whole realm.
func (r *Revocations) EndUser(user string, now time.Time) {
	if _, known := r.Users[user]; !known && len(r.Users) >= maxRevokedUsers {
		user = realmKey(user)
		maps.DeleteFunc(r.Users, func(other string, _ Revoked) bool { return realmKey(other) == user })
	}
	// using the time keeps Serial rising even if a cluster recovery restores an older record
	r.Serial = max(r.Serial+1, now.UnixMicro())
	put(&r.Users, user, Revoked{Serial: r.Serial, Time: now.Unix()})
}

// LogOut ends one session. If there is no space for it, it ends all sessions of its user.
func (r *Revocations) LogOut(s Session, now time.Time) {
	if r.Check(s, now) != nil {
		return
	}
	total := 0
	for _, u := range r.Users {
		total += len(u.Logouts)
	}
	u, known := r.Users[s.User]
	if len(u.Logouts) >= maxLogoutsOfUser || total >= maxLogouts || !known && len(r.Users) >= maxRevokedUsers {
		r.Serial = max(r.Serial, s.Serial)
		r.EndUser(s.User, now)
		return
	}
	put(&u.Logouts, s.ID, s.Start)
	u.Time = now.Unix()
	put(&r.Users, s.User, u)
}

// EndChanged ends the sessions of the users who were deleted, disabled, enabled or given another password between two
// versions of the database. Enabling counts because an account can expire without any change.
func (r *Revocations) EndChanged(before, after *Database, now time.Time) {
	wasUsable, isUsable := usableIn(before, now), usableIn(after, now)
	for id := range before.Users {
		name, stored := strings.CutSuffix(id, "@pve")
		if after.Users[id] == nil || wasUsable(id) != isUsable(id) ||
			stored && before.Passwords[name] != after.Passwords[name] {
			r.EndUser(id, now)
		}
	}
}

// usableIn returns a faster [Database.MayLogIn] for the users in b.
func usableIn(b *Database, now time.Time) func(user string) bool {
	realms := map[string]bool{}
	for _, x := range b.Realms.All() {
		realms["@"+x.Name] = true
	}
	return func(id string) bool {
		u := b.Users[id]
		return u.Enabled && !isExpired(u.Expire, now) && realms[realmKey(id)]
	}
}

// HasAccount reports whether a user's directory state is already recorded, so that [Revocations.SetAccount] would
// change nothing.
func (r *Revocations) HasAccount(user string, a DirectoryAccount, now time.Time) bool {
	old := r.Directory[user]
	return a.Disabled == old.Disabled && !isNewPassword(old, a, now)
}

func isNewPassword(old, a DirectoryAccount, now time.Time) bool {
	return a.PasswordChanged > old.PasswordChanged && now.Sub(time.Unix(a.PasswordChanged, 0)) < SessionLifetime
}

// SetAccount records a user's state in a directory, and ends the sessions that this state invalidates.
func (r *Revocations) SetAccount(user string, a DirectoryAccount, now time.Time) {
	if r.HasAccount(user, a, now) {
		return
	}
	old := r.Directory[user]
	if a.Disabled || isNewPassword(old, a, now) {
		r.EndUser(user, now)
	}
	a.PasswordChanged = max(a.PasswordChanged, old.PasswordChanged) // a second server may be behind
	put(&r.Directory, user, a)
}

// SetHostPassword records the digest of a user's password on a node, and ends the user's sessions if it has changed.
func (r *Revocations) SetHostPassword(user, node, digest string, now time.Time) {
	nodes := r.Hosts[user]
	if old, known := nodes[node]; known && old != digest {
		r.EndUser(user, now)
	}
	put(&nodes, node, digest)
	put(&r.Hosts, user, nodes)
}

// Prune removes what concerns only expired sessions, or users that b does not have.
func (r *Revocations) Prune(b *Database, now time.Time) {
	expired := func(_ string, unix int64) bool { return now.Sub(time.Unix(unix, 0)) > SessionLifetime+2*skew }
	maps.DeleteFunc(r.Users, func(id string, u Revoked) bool {
		maps.DeleteFunc(u.Logouts, expired)
		return expired(id, u.Time)
	})
	maps.DeleteFunc(r.Directory, func(id string, a DirectoryAccount) bool {
		return b.Users[id] == nil || !a.Disabled && expired(id, a.PasswordChanged)
	})
	maps.DeleteFunc(r.Hosts, func(id string, _ map[string]string) bool { return b.Users[id] == nil })
}
