package api

import (
	"context"

	"sauh.dev/sauh/internal/core/access"
)

// Access keeps who may do what.
type Access interface {
	Sessions
	// Book is what this node knows of it, also without a quorum. The caller does not change it.
	Book() (*access.Book, error)
	// ChangeBook has f change the newest book and keeps it as a whole if f returns nil. f is called again when somebody else was faster.
	ChangeBook(ctx context.Context, f func(*access.Book) error) error
	// HostPassword returns nil if this node's operating system takes the password of its user.
	HostPassword(ctx context.Context, name, password string) error
}

// OpenID asks the providers of realms of the type openid.
type OpenID interface {
	// AuthURL is where a browser goes to log in, to come back to the address back.
	AuthURL(ctx context.Context, r access.Realm, back string, l access.OpenIDLogin) (string, error)
	// Claims is what the provider says of whom it gave the code; nothing of it is checked against users.
	Claims(ctx context.Context, r access.Realm, back, code string, l access.OpenIDLogin) (map[string]any, error)
}

type userKey struct{}

// WithUser says for which user or token something is done. The server does so for every request; tasks carry the name.
func WithUser(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, userKey{}, id)
}

// UserOf is for whom something is done: root@pam where the agent does it of its own accord.
func UserOf(ctx context.Context) string {
	if id, _ := ctx.Value(userKey{}).(string); id != "" {
		return id
	}
	return access.Root
}
