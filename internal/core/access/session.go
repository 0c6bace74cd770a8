package access

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"regexp"
	"strings"
	"time"
)

// SessionLifetime is how long after a login its tickets can be used and renewed.
const SessionLifetime = 24 * time.Hour

// ShortSessionLifetime replaces SessionLifetime in realms where only a new login can show that a user is still enabled.
// It cannot be shorter, because clients rely on a ticket for that long.
const ShortSessionLifetime = TicketLifetime

// HasShortSessions reports whether a user's realm cannot be asked which users it has disabled.
func (b *Database) HasShortSessions(user string) bool {
	_, name, _ := SplitUser(user)
	realm, _ := b.Realms.Realm(name) // an unknown realm has the type ""
	if !realm.IsDirectory() {
		return realm.Type == OpenID
	}
	d, err := realm.Directory()
	return err != nil || !d.Searchable()
}

// CheckSession returns ErrSessionEnded if a session has ended in r, or is older than its realm allows.
func (b *Database) CheckSession(r *Revocations, s Session, now time.Time) error {
	if s.RootID == "" && now.Sub(time.Unix(s.Start, 0)) >= ShortSessionLifetime && b.HasShortSessions(s.User) {
		return ErrSessionEnded
	}
	return r.Check(s, now)
}

// ErrSessionEnded is the error for a session that has expired or was revoked.
var ErrSessionEnded = errors.New("the session has ended; log in again")

// Session is one login. Its tickets carry it and no node stores it, so a login needs no quorum.
type Session struct {
	User  string `json:"u"`
	ID    string `json:"i"`
	Start int64  `json:"t"` // Unix seconds
	// Serial is [Revocations.Serial] at the time of the login.
	Serial int64 `json:"s,omitzero"`
	// RootID is the ID of the session with which root has logged in as User. This session ends with that one.
	RootID string `json:"r,omitzero"`
}

// Encode returns the session in characters that a ticket, a cookie and a header can contain.
func (s Session) Encode() string {
	data, err := json.Marshal(s)
	if err != nil {
		panic(err) // strings and numbers always marshal
	}
	return base64.RawURLEncoding.EncodeToString(data)
}

// DecodeSession is the inverse of [Session.Encode].
func DecodeSession(text string) (s Session, err error) {
	data, err := base64.RawURLEncoding.DecodeString(text)
	if err != nil || json.Unmarshal(data, &s) != nil {
		return Session{}, ErrTicket
	}
	return s, nil
}

// The token of `sauh login` is named LoginTokenPrefix and eight random characters. Its comment is LoginTokenComment
// and a host name.
const (
	LoginTokenPrefix  = "sauh-"
	LoginTokenComment = "sauh login on "
)

var loginTokenName = regexp.MustCompile(`^` + LoginTokenPrefix + `[a-z2-7]{8}$`)

// IsLoginToken reports whether `sauh login` has created a token. Unlike other tokens, those are sessions.
func IsLoginToken(name, comment string) bool {
	return strings.HasPrefix(comment, strings.TrimSpace(LoginTokenComment)) && loginTokenName.MatchString(name)
}

// LoginTokens returns the names of the tokens that `sauh login` has created.
func (u *User) LoginTokens() (names []string) {
	for name, t := range u.Tokens {
		if IsLoginToken(name, t.Comment) {
			names = append(names, name)
		}
	}
	return names
}
