package access

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// The durations are those of Proxmox VE, which clients rely on.
const (
	// TicketLifetime is how long a ticket is valid.
	TicketLifetime = 2 * time.Hour
	// KeyLifetime is how long a key is used for signing.
	KeyLifetime = 24 * time.Hour
	// skew is the tolerated clock difference between nodes.
	skew = 5 * time.Minute
	// KeySize is the length of a key's secret in bytes, equal to the hash size.
	KeySize = sha256.Size
)

// ErrTicket is returned for every invalid ticket, whatever the cause.
var ErrTicket = errors.New("invalid ticket")

// Key signs tickets and CSRF prevention tokens.
type Key struct {
	Secret  []byte `json:"secret"`
	Created int64  `json:"created"` // Unix seconds
}

// Keys are a cluster's signing keys, newest first. The first one signs, and all of them verify.
type Keys []Key

// ParseKeys reads what [Keys.Print] wrote.
func ParseKeys(text []byte) (Keys, error) {
	var k Keys
	if err := json.Unmarshal(text, &k); err != nil {
		return nil, errors.New("cannot parse the ticket signing keys") // omit the cause, which may quote a key
	}
	for _, key := range k {
		if len(key.Secret) != KeySize {
			return nil, errors.New("cannot parse the ticket signing keys: invalid key length")
		}
	}
	return k, nil
}

// Print writes the keys as JSON.
func (k Keys) Print() []byte {
	b, err := json.Marshal(k)
	if err != nil {
		panic(err) // bytes and numbers always marshal
	}
	return append(b, '\n')
}

// Due reports whether the keys need rotation.
func (k Keys) Due(now time.Time) bool {
	return len(k) == 0 || now.Sub(time.Unix(k[0].Created, 0)) >= KeyLifetime ||
		now.Add(skew).Before(time.Unix(k[0].Created, 0))
}

// Rotate returns the keys with a new one, whose secret is KeySize random bytes, and without those whose tickets have
// all expired.
func (k Keys) Rotate(now time.Time, secret []byte) Keys {
	out := Keys{{Secret: secret, Created: now.Unix()}}
	replaced := now // when the next newer key began to sign
	for _, old := range k {
		if now.Sub(replaced) < TicketLifetime+skew {
			out = append(out, old)
		}
		replaced = time.Unix(old.Created, 0)
	}
	return out
}

// sign returns the base64 signature of text. purpose provides domain separation.
func (k Key) sign(purpose, text string) string {
	h := hmac.New(sha256.New, k.Secret)
	fmt.Fprintf(h, "%s\x00%s", purpose, text)
	return base64.StdEncoding.EncodeToString(h.Sum(nil))
}

// signedBy reports whether one of the keys made the signature.
func (k Keys) signedBy(purpose, text, signature string) bool {
	ok := false
	for _, key := range k {
		ok = hmac.Equal([]byte(key.sign(purpose, text)), []byte(signature)) || ok
	}
	return ok
}

const (
	forLogin        = "login"
	forChallenge    = "challenge"
	forCSRF         = "csrf"
	prefix          = "PVE:"
	challengePrefix = "!tfa!"
)

// Ticket returns proof, valid for TicketLifetime, that the session's user has logged in. k must not be empty. password
// is the user's stored password hash; changing it invalidates the ticket.
func (k Keys) Ticket(s Session, password string, now time.Time) string {
	return k.ticket(forLogin, s.User, s, password, now)
}

// ticket returns "PVE:<data>:<time>::<signature>.<session>". Clients read the parts before "::". password is signed but
// not included.
func (k Keys) ticket(purpose, data string, s Session, password string, now time.Time) string {
	text, session := fmt.Sprintf("%s%s:%08X", prefix, data, now.Unix()), s.Encode()
	return text + "::" + k[0].sign(purpose, text+"\x00"+session+"\x00"+password) + "." + session
}

// Verify returns the session of a ticket, or ErrTicket. password returns a user's current hash. The caller must also
// call [Database.MayLogIn] and [Revocations.Check].
func (k Keys) Verify(ticket string, password func(user string) string, now time.Time) (Session, error) {
	return k.verify(forLogin, ticket, password, now)
}

func (k Keys) verify(purpose, ticket string, password func(user string) string, now time.Time) (Session, error) {
	text, proof, _ := strings.Cut(ticket, "::")
	signature, session, _ := strings.Cut(proof, ".")
	s, err := DecodeSession(session)
	if err != nil || !k.signedBy(purpose, text+"\x00"+session+"\x00"+password(s.User), signature) ||
		!fresh(text[strings.LastIndexByte(text, ':')+1:], TicketLifetime, now) {
		return Session{}, ErrTicket
	}
	return s, nil
}

// fresh reports whether the hexadecimal timestamp is younger than lifetime.
func fresh(hex string, lifetime time.Duration, now time.Time) bool {
	at, err := strconv.ParseInt(hex, 16, 64)
	age := now.Sub(time.Unix(at, 0))
	return err == nil && len(hex) == 8 && age >= -skew && age < lifetime
}

// Challenge lists a user's second factors, one of which must complete the login.
type Challenge struct {
	TOTP     bool  `json:"totp,omitempty"`
	Recovery []int `json:"recovery,omitempty"` // indexes of the unused keys
}

// ChallengeTicket is a [Keys.Ticket] which proves only that the user gave the right password.
func (k Keys) ChallengeTicket(s Session, password string, c Challenge, now time.Time) string {
	b, err := json.Marshal(c)
	if err != nil {
		panic(err) // numbers always marshal
	}
	return k.ticket(forChallenge, challengePrefix+url.QueryEscape(string(b)), s, password, now)
}

// VerifyChallenge is [Keys.Verify] for a [Keys.ChallengeTicket].
func (k Keys) VerifyChallenge(ticket string, password func(user string) string, now time.Time) (Session, error) {
	return k.verify(forChallenge, ticket, password, now)
}

// CSRF returns the token that a browser sends with each change, in addition to the ticket cookie. Another site can make
// the browser send the cookie, but does not know the token.
func (k Keys) CSRF(user string, now time.Time) string {
	at := fmt.Sprintf("%08X", now.Unix())
	return at + ":" + k[0].sign(forCSRF, at+":"+user)
}

// VerifyCSRF reports whether token belongs to user and is still valid.
func (k Keys) VerifyCSRF(token, user string, now time.Time) bool {
	at, signature, _ := strings.Cut(token, ":")
	return k.signedBy(forCSRF, at+":"+user, signature) && fresh(at, TicketLifetime, now)
}
