package access

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"
)

// OpenIDLifetime is how long a user may take to log in at a provider.
const OpenIDLifetime = 10 * time.Minute

const (
	forState    = "openid state"
	forNonce    = "openid nonce"
	forVerifier = "openid verifier"
)

// OpenIDLogin is an OpenID Connect login in progress. Any node can continue it, because its secrets are derived from
// the state and the key that signed it.
type OpenIDLogin struct {
	Realm string
	// State goes to the provider and returns through the browser. It proves that this cluster started the login, for
	// that realm and redirect URL.
	State string
	// Nonce must appear in the provider's signed token. Verifier (PKCE) is sent only to the provider, with the code.
	Nonce, Verifier string
}

// Binding ties a login to the client that starts it, through a secret in a cookie.
type Binding struct {
	// Secret is the value of the cookie, or "" if the client sent none.
	Secret string
	// Browser is set for a client that is known to keep cookies.
	Browser bool
}

// The markers that separate the random part of a state from the hash of the binding's secret.
const (
	byBrowser = ".b"
	byProgram = ".p"
)

// Bind returns the argument random of [Keys.BeginOpenID] for a login that is bound to b. random must have no dots.
func (b Binding) Bind(random string) string {
	mark := byProgram
	if b.Browser {
		mark = byBrowser
	}
	return random + mark + b.hash(random)
}

func (b Binding) hash(random string) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(random+"\x00"+b.Secret)))
}

// MayFinish reports whether b's client may finish a login. A client without cookies may finish only a login that such a
// client could have begun, and must verify the state parameter itself.
func (b Binding) MayFinish(l OpenIDLogin) bool {
	_, word, _ := strings.Cut(l.State, ":")
	word, _, _ = strings.Cut(word, ":")
	random, _, _ := strings.Cut(word, ".")
	rest := word[len(random):]
	if b.Secret == "" {
		return !b.Browser && !strings.HasPrefix(rest, byBrowser)
	}
	return rest == byBrowser+b.hash(random) || rest == byProgram+b.hash(random)
}

// BeginOpenID starts a login that redirects to address. k must not be empty. random must be unguessable and contain no
// colons.
func (k Keys) BeginOpenID(realm, address, random string, now time.Time) OpenIDLogin {
	text := fmt.Sprintf("%s:%s:%08X", realm, random, now.Unix())
	return k[0].openID(realm, text+"::"+k[0].sign(forState, text+"\x00"+address))
}

func (k Key) openID(realm, state string) OpenIDLogin {
	inURL := strings.NewReplacer("+", "-", "/", "_", "=", "")
	return OpenIDLogin{
		Realm: realm, State: state, Nonce: inURL.Replace(k.sign(forNonce, state)),
		Verifier: inURL.Replace(k.sign(forVerifier, state)),
	}
}

// ContinueOpenID returns the login that a state belongs to, or ErrTicket.
func (k Keys) ContinueOpenID(state, address string, now time.Time) (OpenIDLogin, error) {
	text, signature, _ := strings.Cut(state, "::")
	parts := strings.Split(text, ":")
	if len(parts) != 3 || !fresh(parts[2], OpenIDLifetime, now) {
		return OpenIDLogin{}, ErrTicket
	}
	for _, key := range k {
		if (Keys{key}).signedBy(forState, text+"\x00"+address, signature) {
			return key.openID(parts[0], state), nil
		}
	}
	return OpenIDLogin{}, ErrTicket
}
