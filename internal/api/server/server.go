// Package server assembles Sauh's HTTP API. It gives each handler group in the packages below it the part of the
// [Backend] that the group uses, and serves their routes with package rest. It has no handlers of its own. Start
// reading at the route table in routes.go.
package server

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/webui"
)

// defaultStreamTimeout is the default of Options.StreamTimeout.
const defaultStreamTimeout = 30 * time.Second

// Options configures a server. The zero value is usable.
type Options struct {
	// Logger receives the audit log and one line for each response with status 500 or above; nil discards them.
	Logger *slog.Logger
	// Local reports whether a request came over the Unix socket that only root can open, and so needs no certificate.
	// If nil, a request is local if [LocalConnContext] has marked its connection.
	Local func(*http.Request) bool
	// StreamTimeout is how long the client of a console or another stream may be unresponsive; 0 means 30 s.
	StreamTimeout time.Duration

	// Tests shorten these without shortening every other console timeout; 0 is the default.
	consoleLoginTimeout, consoleCheckInterval time.Duration
	// loginClock replaces time.Now for login throttling, in tests.
	loginClock func() time.Time
}

func (o Options) withDefaults() Options {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.StreamTimeout <= 0 {
		o.StreamTimeout = defaultStreamTimeout
	}
	if o.loginClock == nil {
		o.loginClock = time.Now
	}
	return o
}

// New returns the handler of the whole API and the web UI. Serve it over HTTP/1.1 only: HTTP/2 has no reason phrase,
// which clients read errors from. It trusts local sockets and TLS clients with a verified certificate; everyone else
// logs in, or joins with a key.
func New(b Backend, opts Options) http.Handler {
	opts = opts.withDefaults()
	routes, spice := table(b, opts)
	return webui.New(spice.Wrap(rest.NewServer(rest.Config{
		Access:       b.Access,
		Peers:        b.Peers,
		Networks:     b.Networks,
		CheckOwner:   rest.NewOwnerCheck(b.Guests, b.Peers),
		Cluster:      b.Cluster,
		ReadOnly:     b.ReadOnly,
		NotMember:    b.NotMember,
		AwaitWrites:  b.AwaitWrites,
		Trail:        b.Audit,
		Logger:       opts.Logger,
		Local:        opts.Local,
		WriteTimeout: opts.StreamTimeout,
	}, routes)))
}

// LocalConnContext marks the connections of a Unix socket as local. Set it as ConnContext of the http.Server that
// serves the handler; the socket's file mode decides who may connect.
func LocalConnContext(ctx context.Context, c net.Conn) context.Context {
	if _, unix := c.(*net.UnixConn); unix {
		return rest.WithLocal(ctx)
	}
	return ctx
}
