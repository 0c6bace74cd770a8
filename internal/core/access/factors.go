package access

import (
	"crypto/hmac"
	"encoding/hex"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// maxWrongCodes consecutive failures lock a user's TOTP, as in Proxmox VE: a guess succeeds once in 300,000.
const maxWrongCodes = 8

// maxApps is the limit per user, because each code is checked against all of them.
const maxApps = 10

// recoveryKeys is the number of keys in a set; each works once.
const recoveryKeys = 10

// Factors are the second factors by user, the content of priv/tfa.cfg.
type Factors map[string]*UserFactors

// UserFactors are the second factors of one user.
type UserFactors struct {
	TOTP     []TOTPEntry `json:"totp,omitempty"`
	Recovery *Recovery   `json:"recovery,omitempty"`
	// Failures counts the wrong codes since the last correct one.
	Failures int `json:"wrong,omitempty"`
}

// TOTPEntry is one authenticator app.
type TOTPEntry struct {
	ID          string `json:"id"`
	Description string `json:"description"`
	Created     int64  `json:"created"` // Unix seconds
	Disabled    bool   `json:"disabled,omitempty"`
	URI         string `json:"uri"`
	// Used is the period of the last accepted code, which prevents replays.
	Used int64 `json:"used,omitempty"`
}

// Recovery is a set of one-time keys for a user who has lost the app.
type Recovery struct {
	Created int64    `json:"created"`
	Hashes  []string `json:"hashes"` // "" for a used key
}

// ParseFactors reads priv/tfa.cfg, which may be empty.
func ParseFactors(text []byte) (Factors, error) {
	f := Factors{}
	if len(text) == 0 {
		return f, nil
	}
	if json.Unmarshal(text, &f) != nil || f == nil {
		return nil, errors.New("cannot parse priv/tfa.cfg") // omit the cause, which may quote a secret
	}
	return f, nil
}

// Print is the inverse of [ParseFactors].
func (f Factors) Print() []byte {
	if f == nil {
		f = Factors{}
	}
	for user, u := range f {
		if u == nil || len(u.TOTP) == 0 && u.Recovery == nil {
			delete(f, user)
		}
	}
	b, err := json.MarshalIndent(f, "", "\t")
	if err != nil {
		panic(err) // strings and numbers always marshal
	}
	return append(b, '\n')
}

// Challenge returns the factors that user can present. needed is false if the password suffices.
func (f Factors) Challenge(user string) (c Challenge, needed bool) {
	u := f[user]
	if u == nil {
		return c, false
	}
	c.TOTP = slices.ContainsFunc(u.TOTP, func(e TOTPEntry) bool { return !e.Disabled })
	if u.Recovery != nil {
		for i, h := range u.Recovery.Hashes {
			if h != "" {
				c.Recovery = append(c.Recovery, i)
			}
		}
	}
	// A user who has used all keys must not get in with only the password.
	return c, c.TOTP || u.Recovery != nil
}

// Verify checks "totp:<code>", "recovery:<key>" or a bare code. It modifies f either way, to consume the code or count
// the failure, so f must be stored before the login continues. The error is for the log and must not reach the client.
func (f Factors) Verify(user, response string, now time.Time) error {
	u := f[user]
	if u == nil {
		return errors.New("no second factor is configured")
	}
	if key, isKey := strings.CutPrefix(response, "recovery:"); isKey {
		return u.recover(strings.TrimSpace(key))
	}
	if u.Failures >= maxWrongCodes {
		return errors.New(
			"locked after too many incorrect codes; use a recovery key or ask an administrator to unlock it")
	}
	for i := range u.TOTP {
		e := &u.TOTP[i]
		t, err := ParseTOTP(e.URI)
		if err != nil || e.Disabled {
			continue
		}
		if period, ok := t.Check(strings.TrimPrefix(response, "totp:"), now, e.Used); ok {
			e.Used, u.Failures = period, 0
			return nil
		}
	}
	u.Failures++
	return errors.New("incorrect code")
}

func (u *UserFactors) recover(key string) error {
	if u.Recovery != nil && key != "" {
		for i, h := range u.Recovery.Hashes {
			if hmac.Equal([]byte(h), []byte(HashToken(key))) {
				u.Recovery.Hashes[i], u.Failures = "", 0
				return nil
			}
		}
	}
	return errors.New("incorrect recovery key")
}

// AddTOTP adds the app with the secret in e.URI. code proves that the app has the secret.
func (f Factors) AddTOTP(user string, e TOTPEntry, code string, now time.Time) error {
	t, err := ParseTOTP(e.URI)
	if err != nil {
		return err
	}
	period, ok := t.Check(code, now, 0)
	if !ok {
		return model.Invalidf("value", "does not match the current code of the authenticator app")
	}
	e.Used = period
	u := f.of(user)
	if len(u.TOTP) >= maxApps {
		return model.Invalidf("totp", "user '%s' already has the maximum of %d authenticator apps; remove one first",
			user, maxApps)
	}
	u.TOTP = append(u.TOTP, e)
	return nil
}

// AddRecovery replaces the recovery keys by new ones of 10 random bytes each, and returns them. Only their hashes are
// stored.
func (f Factors) AddRecovery(user string, random [recoveryKeys][10]byte, now time.Time) []string {
	r := &Recovery{Created: now.Unix()}
	var keys []string
	for _, b := range random {
		s := hex.EncodeToString(b[:])
		key := strings.Join([]string{s[:5], s[5:10], s[10:15], s[15:]}, "-")
		keys = append(keys, key)
		r.Hashes = append(r.Hashes, HashToken(key))
	}
	f.of(user).Recovery = r
	return keys
}

// Remove deletes an app, or all recovery keys for the ID "recovery".
func (f Factors) Remove(user, id string) error {
	u := f[user]
	switch {
	case u != nil && id == "recovery" && u.Recovery != nil:
		u.Recovery = nil
		return nil
	case u != nil && slices.ContainsFunc(u.TOTP, func(e TOTPEntry) bool { return e.ID == id }):
		u.TOTP = slices.DeleteFunc(u.TOTP, func(e TOTPEntry) bool { return e.ID == id })
		return nil
	}
	return model.Errorf(model.ErrNotFound, "no such tfa entry '%s' of user '%s'", id, user)
}

// Unlock lifts a user's TOTP lockout, and reports whether there was one.
func (f Factors) Unlock(user string) bool {
	u := f[user]
	if u == nil || u.Failures < maxWrongCodes {
		return false
	}
	u.Failures = 0
	return true
}

func (f Factors) of(user string) *UserFactors {
	if f[user] == nil {
		f[user] = &UserFactors{}
	}
	return f[user]
}
