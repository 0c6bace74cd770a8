// Package openid asks OpenID Connect providers who somebody is: it finds out where a provider wants to be asked, and exchanges the code that
// comes back for claims that the provider has signed.
//
// It decides nothing about users and keeps nothing but what providers say of themselves. Invariant: claims are returned only if their signature, issuer,
// audience, time and nonce are right, and the code was exchanged with the verifier of the same login (PKCE). Start reading with [Client.Claims].
package openid

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/zitadel/oidc/v3/pkg/client/rp"
	"github.com/zitadel/oidc/v3/pkg/oidc"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const (
	// patience bounds each question to a provider; somebody waits.
	patience = 10 * time.Second
	// maxAnswer bounds each answer, in bytes.
	maxAnswer = 1 << 20
	// known is how long a provider is not asked again where it wants to be asked: anybody can begin a login.
	known = 10 * time.Minute
	// skew is how far the clocks may be apart.
	skew = time.Minute
	// failed is how long one that did not answer is left alone.
	failed = 10 * time.Second
)

// Client is safe for concurrent use.
type Client struct {
	http *http.Client

	mu        sync.Mutex
	providers map[string]provider // by realm; guarded by mu
	// turns are had by whoever asks a realm's provider where it wants to be asked: strangers make it no more than one at a time. Guarded by mu.
	turns map[string]chan struct{}
}

type provider struct {
	rp.RelyingParty
	err     error // it did not answer
	options map[string]string
	since   time.Time
}

// New returns a client that has asked nobody yet.
func New() *Client {
	return &Client{http: &http.Client{Timeout: patience, Transport: bounded{http.DefaultTransport}}, providers: map[string]provider{}, turns: map[string]chan struct{}{}}
}

// bounded cuts answers off.
type bounded struct{ next http.RoundTripper }

func (b bounded) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := b.next.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxAnswer), resp.Body}
	}
	return resp, err
}

type nonceKey struct{}

// known is what came of asking a provider not long ago; ok is false if nobody did.
func (c *Client) known(r access.Realm) (p provider, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, ok = c.providers[r.Name]
	counts := known
	if p.err != nil {
		counts = failed
	}
	return p, ok && maps.Equal(p.options, r.Options) && time.Since(p.since) < counts
}

func (c *Client) turn(realm string) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.turns[realm] == nil {
		c.turns[realm] = make(chan struct{}, 1)
	}
	return c.turns[realm]
}

// provider asks a provider where it wants to be asked, unless that is known. model.ErrUnavailable.
func (c *Client) provider(ctx context.Context, r access.Realm) (rp.RelyingParty, error) {
	if p, ok := c.known(r); ok {
		return p.RelyingParty, p.err
	}
	turn := c.turn(r.Name)
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if p, ok := c.known(r); ok { // somebody else has asked
		return p.RelyingParty, p.err
	}
	scopes := append([]string{oidc.ScopeOpenID}, strings.Fields(cmp.Or(r.Options["scopes"], "email profile"))...)
	nonce := func(ctx context.Context) string { s, _ := ctx.Value(nonceKey{}).(string); return s }
	party, err := rp.NewRelyingPartyOIDC(ctx, r.Options["issuer-url"], r.Options["client-id"], r.Options["client-key"], "", scopes,
		rp.WithHTTPClient(c.http), rp.WithSigningAlgsFromDiscovery(), rp.WithVerifierOpts(rp.WithNonce(nonce), rp.WithIssuedAtOffset(skew)))
	if ctx.Err() != nil {
		return nil, ctx.Err() // that says nothing of the provider
	}
	if err != nil {
		err = model.Errorf(model.ErrUnavailable, "query the provider of realm '%s' at %s: %v", r.Name, r.Options["issuer-url"], err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.providers[r.Name] = provider{party, err, maps.Clone(r.Options), time.Now()}
	return party, err
}

// AuthURL is where a browser goes to log in. It comes back to the address back. model.ErrUnavailable.
func (c *Client) AuthURL(ctx context.Context, r access.Realm, back string, l access.OpenIDLogin) (string, error) {
	party, err := c.provider(ctx, r)
	if err != nil {
		return "", err
	}
	options := []rp.AuthURLOpt{
		rp.WithCodeChallenge(oidc.NewSHACodeChallenge(l.Verifier)), rp.AuthURLOpt(rp.WithURLParam("nonce", l.Nonce)), rp.AuthURLOpt(rp.WithURLParam("redirect_uri", back)),
	}
	for option, name := range map[string]string{"prompt": "prompt", "acr-values": "acr_values"} {
		if value := r.Options[option]; value != "" {
			options = append(options, rp.AuthURLOpt(rp.WithURLParam(name, value)))
		}
	}
	return rp.AuthURL(l.State, party, options...), nil
}

// Claims exchanges the code with which a browser came back to the address back. model.ErrUnavailable, model.ErrForbidden.
func (c *Client) Claims(ctx context.Context, r access.Realm, back, code string, l access.OpenIDLogin) (map[string]any, error) {
	party, err := c.provider(ctx, r)
	if err != nil {
		return nil, err
	}
	ctx = context.WithValue(ctx, nonceKey{}, l.Nonce)
	tokens, err := rp.CodeExchange[*oidc.IDTokenClaims](ctx, code, party, rp.WithCodeVerifier(l.Verifier), rp.CodeExchangeOpt(rp.WithURLParam("redirect_uri", back)))
	if err != nil {
		return nil, model.Errorf(model.ErrForbidden, "the provider of realm '%s' did not confirm the login: %v", r.Name, err)
	}
	claims := maps.Clone(tokens.IDTokenClaims.Claims)
	if r.Options["query-userinfo"] == "0" || party.UserinfoEndpoint() == "" {
		return claims, nil
	}
	info, err := rp.Userinfo[*oidc.UserInfo](ctx, tokens.AccessToken, tokens.Type(), tokens.IDTokenClaims.GetSubject(), party)
	if err != nil {
		return nil, fmt.Errorf("get user information from the provider of realm '%s': %w", r.Name, err)
	}
	for name, value := range info.Claims {
		if _, signed := claims[name]; !signed {
			claims[name] = value
		}
	}
	return claims, nil
}
