package api

import (
	"context"

	"sauh.dev/sauh/internal/core/access"
)

// Access stores users, credentials and permissions.
type Access interface {
	Sessions
	// AccessDB returns this node's copy of the access database, even without quorum. The caller must not modify it.
	AccessDB() (*access.Database, error)
	// UpdateAccessDB applies f to the latest access database and commits the result atomically if f returns nil. It
	// calls f again after a concurrent update.
	UpdateAccessDB(ctx context.Context, f func(*access.Database) error) error
	// HostPassword returns nil if this node's operating system accepts the user's password.
	HostPassword(ctx context.Context, name, password string) error
}

// OpenID is the client for the providers of OpenID Connect realms.
type OpenID interface {
	// AuthURL returns the provider's login URL. After the login, the provider redirects the browser to redirectURL.
	AuthURL(ctx context.Context, r access.Realm, redirectURL string, l access.OpenIDLogin) (string, error)
	// Claims exchanges an authorization code for the provider's claims. It does not check them against the cluster's
	// users.
	Claims(ctx context.Context, r access.Realm, redirectURL, code string, l access.OpenIDLogin) (map[string]any, error)
}

type userKey struct{}

// WithUser attaches the calling user or token to ctx. The server does so for every request; tasks record the name.
func WithUser(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, userKey{}, id)
}

// UserOf returns the user or token attached to ctx, or root@pam for work that the agent (the per-node daemon) initiates
// itself.
func UserOf(ctx context.Context) string {
	if id, _ := ctx.Value(userKey{}).(string); id != "" {
		return id
	}
	return access.Root
}
