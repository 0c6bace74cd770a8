// Package standalone serves the web UI on a node without a cluster, so that root can create or join one in a browser.
// It owns the listeners, the self-signed certificate and root's login; server.NewStandalone decides which routes exist.
// It does not know whether the node is a member: the agent calls [Server.Open] while the node has no cluster, and
// [Server.Release] before the member's API takes over the port.
//
// Invariant: when Release returns, the port is free, and requests in progress still get their responses.
package standalone

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/host/network"
)

const (
	// setupTimeout bounds a create or join, which no client can cancel. It exceeds the timeouts of their steps.
	setupTimeout = 10 * time.Minute
	// stopTimeout is how long requests may take to end when the agent stops.
	stopTimeout = 2 * time.Second
)

// Deps are the dependencies of [Server].
type Deps struct {
	Config  nodeconfig.Config
	Paths   nodeconfig.Paths
	Log     *slog.Logger
	Cluster api.Cluster
	// API returns the handler of the web UI and the routes.
	API func(api.Cluster, api.Access) http.Handler
	// HTTP returns a server with the API's limits. Its handler is replaced.
	HTTP func() *http.Server
}

// Server is the API port of a node without a cluster. It is safe for concurrent use.
type Server struct {
	Deps
	routines sync.WaitGroup

	mu      sync.Mutex
	handler http.Handler      // outlives a release, so that a failed join keeps the login and its throttle
	release map[string]func() // by listening address
	failure string            // of the last Open
	cert    certs.Pair
}

// New returns a server that does not listen yet.
func New(d Deps) *Server {
	return &Server{Deps: d, release: map[string]func(){}}
}

func (s *Server) addresses() []string {
	return slices.Compact([]string{s.Config.Mgmt, s.Config.Cluster})
}

// Open starts listening on each of the node's addresses that has no listener yet, until Release or the end of ctx,
// which must be the same in all calls. An address that fails is logged once, and retried by the next call.
func (s *Server) Open(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.handler == nil {
		s.handler = s.API(detached{s.Cluster, ctx}, newRootAccount())
	}
	var failed error
	for _, addr := range s.addresses() {
		if s.release[addr] != nil {
			continue
		}
		ln, err := network.ListenTCP(ctx, net.JoinHostPort(addr, peer.APIPort))
		if err != nil {
			failed = errors.Join(failed, err)
			continue
		}
		s.release[addr] = s.serve(ctx, ln)
	}
	if failed == nil {
		s.failure = ""
	} else if failed.Error() != s.failure {
		s.failure = failed.Error()
		s.Log.Warn("cannot serve the web UI; stop the program that uses the port, or correct the address",
			"config", s.Paths.Config, "err", failed)
	}
}

// serve serves ln until ctx is done or release is called.
func (s *Server) serve(ctx context.Context, ln net.Listener) (release func()) {
	srv := s.HTTP()
	srv.Handler = s.handler
	config := &tls.Config{MinVersion: tls.VersionTLS13, GetCertificate: s.tlsCertificate}
	open, end := context.WithCancel(ctx)
	s.routines.Go(func() { s.Log.Debug("setup API stopped", "err", srv.Serve(tls.NewListener(ln, config))) })
	s.routines.Go(func() {
		<-open.Done()
		_ = srv.Shutdown(ctx) // waits for the create or join that caused the release
		last, cancel := context.WithTimeout(context.WithoutCancel(ctx), stopTimeout)
		defer cancel()
		_ = srv.Shutdown(last)
		_ = srv.Close()
	})
	return func() {
		_ = ln.Close()
		srv.SetKeepAlivesEnabled(false) // the browser's next request must reach the member
		end()
	}
}

// Release frees the port. It does not wait for requests, so a request may call it.
func (s *Server) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, release := range s.release {
		release()
	}
	clear(s.release)
	s.failure = ""
}

// Wait returns when all connections have ended. Call it after the context of Open is done.
func (s *Server) Wait() { s.routines.Wait() }

// Unavailable reports whether the last Open could not listen on the management address.
func (s *Server) Unavailable() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure != "" && s.release[s.Config.Mgmt] == nil
}

// detached completes a create or join even if the browser reloads the page, which could otherwise leave a partial
// membership.
type detached struct {
	api.Cluster
	agentCtx context.Context //nolint:containedctx // ends when the agent stops
}

func (d detached) run(f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(d.agentCtx, setupTimeout)
	defer cancel()
	return f(ctx)
}

func (d detached) Create(_ context.Context, r api.CreateClusterRequest) error {
	return d.run(func(ctx context.Context) error { return d.Cluster.Create(ctx, r) })
}

func (d detached) Join(_ context.Context, key, name string) error {
	return d.run(func(ctx context.Context) error { return d.Cluster.Join(ctx, key, name) })
}

func (d detached) JoinAsWitness(_ context.Context, key, name string) error {
	return d.run(func(ctx context.Context) error { return d.Cluster.JoinAsWitness(ctx, key, name) })
}
