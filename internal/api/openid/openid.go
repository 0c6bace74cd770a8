// Package openid is the OpenID Connect client. It discovers a provider's endpoints, and exchanges authorization codes
// for signed claims.
//
// It makes no decisions about users and caches only discovery results. Invariant: claims are returned only if their
// signature, issuer, audience, time and nonce are valid, and the code was exchanged with the verifier of the same login
// (PKCE). Start reading with [Client.Claims].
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
	// requestTimeout bounds each request to a provider; a user is waiting.
	requestTimeout = 10 * time.Second
	// maxResponse bounds each response, in bytes.
	maxResponse = 1 << 20
	// discoveryTTL is how long a discovery result is cached, because anybody can start a login.
	discoveryTTL = 10 * time.Minute
	// skew is the tolerated clock difference.
	skew = time.Minute
	// failureTTL is how long a failed discovery is cached.
	failureTTL = 10 * time.Second
)

// Client is safe for concurrent use.
type Client struct {
	http *http.Client

	mu        sync.Mutex
	providers map[string]provider // by realm; guarded by mu
	// discovering has a semaphore for each realm, so that unauthenticated clients cause at most one discovery at a
	// time. Guarded by mu.
	discovering map[string]chan struct{}
}

type provider struct {
	rp.RelyingParty
	err     error // discovery failed
	options map[string]string
	since   time.Time
}

// New returns a client with an empty cache.
func New() *Client {
	return &Client{
		http:      &http.Client{Timeout: requestTimeout, Transport: limitedTransport{http.DefaultTransport}},
		providers: map[string]provider{}, discovering: map[string]chan struct{}{},
	}
}

// limitedTransport truncates responses at maxResponse.
type limitedTransport struct{ next http.RoundTripper }

func (b limitedTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := b.next.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxResponse), resp.Body}
	}
	return resp, err
}

type nonceKey struct{}

// cached returns a realm's discovery result; ok is false if it is missing or outdated.
func (c *Client) cached(r access.Realm) (p provider, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, ok = c.providers[r.Name]
	ttl := discoveryTTL
	if p.err != nil {
		ttl = failureTTL
	}
	return p, ok && maps.Equal(p.options, r.Options) && time.Since(p.since) < ttl
}

func (c *Client) semaphore(realm string) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.discovering[realm] == nil {
		c.discovering[realm] = make(chan struct{}, 1)
	}
	return c.discovering[realm]
}

// provider returns the cached discovery result, or runs discovery. Errors: model.ErrUnavailable.
func (c *Client) provider(ctx context.Context, r access.Realm) (rp.RelyingParty, error) {
	if p, ok := c.cached(r); ok {
		return p.RelyingParty, p.err
	}
	sem := c.semaphore(r.Name)
	select {
	case sem <- struct{}{}:
		defer func() { <-sem }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if p, ok := c.cached(r); ok { // another caller has run discovery meanwhile
		return p.RelyingParty, p.err
	}
	scopes := append([]string{oidc.ScopeOpenID}, strings.Fields(cmp.Or(r.Options["scopes"], "email profile"))...)
	nonce := func(ctx context.Context) string { s, _ := ctx.Value(nonceKey{}).(string); return s }
	party, err := rp.NewRelyingPartyOIDC(ctx, r.Options["issuer-url"], r.Options["client-id"], r.Options["client-key"],
		"", scopes,
		rp.WithHTTPClient(c.http), rp.WithSigningAlgsFromDiscovery(),
		rp.WithVerifierOpts(rp.WithNonce(nonce), rp.WithIssuedAtOffset(skew)))
	if ctx.Err() != nil {
		return nil, ctx.Err() // not the provider's failure, so not cached
	}
	if err != nil {
		err = model.Errorf(model.ErrUnavailable, "query the provider of realm '%s' at %s: %v",
			r.Name, r.Options["issuer-url"], err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.providers[r.Name] = provider{party, err, maps.Clone(r.Options), time.Now()}
	return party, err
}

// AuthURL returns the provider's login URL, which redirects the browser to redirectURL. Errors: model.ErrUnavailable.
func (c *Client) AuthURL(
	ctx context.Context, r access.Realm, redirectURL string, l access.OpenIDLogin,
) (string, error) {
	party, err := c.provider(ctx, r)
	if err != nil {
		return "", err
	}
	options := []rp.AuthURLOpt{
		rp.WithCodeChallenge(oidc.NewSHACodeChallenge(l.Verifier)), rp.AuthURLOpt(rp.WithURLParam("nonce", l.Nonce)),
		rp.AuthURLOpt(rp.WithURLParam("redirect_uri", redirectURL)),
	}
	for option, name := range map[string]string{"prompt": "prompt", "acr-values": "acr_values"} {
		if value := r.Options[option]; value != "" {
			options = append(options, rp.AuthURLOpt(rp.WithURLParam(name, value)))
		}
	}
	return rp.AuthURL(l.State, party, options...), nil
}

// Claims exchanges the code that the browser delivered to redirectURL. Errors: model.ErrUnavailable,
// model.ErrForbidden.
func (c *Client) Claims(
	ctx context.Context, r access.Realm, redirectURL, code string, l access.OpenIDLogin,
) (map[string]any, error) {
	party, err := c.provider(ctx, r)
	if err != nil {
		return nil, err
	}
	ctx = context.WithValue(ctx, nonceKey{}, l.Nonce)
	tokens, err := rp.CodeExchange[*oidc.IDTokenClaims](ctx, code, party, rp.WithCodeVerifier(l.Verifier),
		rp.CodeExchangeOpt(rp.WithURLParam("redirect_uri", redirectURL)))
	if err != nil {
		return nil, model.Errorf(model.ErrForbidden, "the provider of realm '%s' did not confirm the login: %v",
			r.Name, err)
	}
	claims := maps.Clone(tokens.IDTokenClaims.Claims)
	if r.Options["query-userinfo"] == "0" || party.UserinfoEndpoint() == "" {
		return claims, nil
	}
	info, err := rp.Userinfo[*oidc.UserInfo](ctx, tokens.AccessToken, tokens.Type(), tokens.IDTokenClaims.GetSubject(),
		party)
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
