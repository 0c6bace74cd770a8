package agent

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/node/apiport"
	"sauh.dev/sauh/internal/agent/node/banner"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/wait"
)

// stopServer gives requests a second to finish, and then closes their connections.
func (m *Member) stopServer(s *http.Server) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.Ctx), time.Second)
	defer cancel()
	if err := s.Shutdown(ctx); err != nil {
		_ = s.Close() // remaining clients see their connection close
	}
}

// serve opens the API port on both node addresses, and on 127.0.0.1 for local programs that expect it there.
func (m *Member) serve(newServer func() *http.Server) error {
	for _, addr := range append(slices.Clone(m.addresses), netip.AddrFrom4([4]byte{127, 0, 0, 1})) {
		ln, err := network.ListenTCP(m.Ctx, net.JoinHostPort(addr.String(), peer.APIPort))
		if err != nil {
			return fmt.Errorf("serve the API: %w", err)
		}
		m.ServeOn(ln, newServer())
	}
	return nil
}

// ServeOn serves the API with TLS, and the SPICE proxy, on ln until the member is closed.
func (m *Member) ServeOn(ln net.Listener, srv *http.Server) {
	m.servers = append(m.servers, srv)
	config := m.Server.Clone()
	config.GetConfigForClient = m.configForBrowser
	m.serveTLS(ln, srv, config)
}

// serveClusterAddress serves the API on the cluster address until stop is called.
func (m *Member) serveClusterAddress(addr netip.Addr, srv *http.Server) (stop func(), err error) {
	ln, err := network.ListenFloating(m.Ctx, net.JoinHostPort(addr.String(), peer.APIPort))
	if err != nil {
		return nil, fmt.Errorf("serve the API: %w", err)
	}
	config := m.Server.Clone()
	config.GetCertificate = func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		named, err := m.namedCertificate(hello)
		return cmp.Or(named, m.ClusterAddress.Certificate()), err
	}
	m.serveTLS(ln, srv, config)
	return func() { m.stopServer(srv) }, nil
}

func (m *Member) serveTLS(ln net.Listener, srv *http.Server, config *tls.Config) {
	srv.Handler = apiport.OnlyConnectWithoutTLS(srv.Handler)
	certs.Restrict(srv, m.verifier().Member, func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, err.Error(), http.StatusUnauthorized)
	})
	secure, plain := apiport.SplitConnect(ln)
	for _, l := range []net.Listener{tls.NewListener(secure, config), plain} {
		m.Routines.Go(func() {
			if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
				m.Log.Error("API server stopped", "address", ln.Addr(), "err", err)
			}
		})
	}
}

// verifyMember refuses a certificate that is not a current member's. Clients without one log in, or ask to join.
func (m *Member) verifyMember(cs tls.ConnectionState) error {
	if len(cs.PeerCertificates) == 0 {
		return nil
	}
	return m.verifier().Member(cs.PeerCertificates[0])
}

// Limits on the resources that an unauthenticated client can use.
const (
	headerTimeout = 10 * time.Second // also bounds the TLS handshake
	idleTimeout   = 2 * time.Minute  // longer than the idle timeout of other members' clients
	// Up to this size, the API returns an error that names its own limit. Beyond it, net/http responds with 431.
	maxHeaderBytes = 4 * api.MaxHeadBytes
)

func (a *Agent) httpServer() *http.Server {
	return &http.Server{
		Handler:           http.HandlerFunc(a.serveAPI),
		ReadHeaderTimeout: headerTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ConnState:         apiport.LimitIdle(),
		ErrorLog:          slog.NewLogLogger(a.Log.Handler(), slog.LevelDebug),
		// HTTP/1.1 only, as the API's clients expect
		TLSNextProto: map[string]func(*http.Server, *tls.Conn, http.Handler){},
	}
}

// serveAPI dispatches a request to the member's API, or to that of a node without a cluster.
func (a *Agent) serveAPI(w http.ResponseWriter, r *http.Request) {
	if m := a.Current.Load(); m != nil {
		m.Handler.ServeHTTP(w, r)
		return
	}
	a.nonMemberAPI.ServeHTTP(w, r)
}

// These are the polling intervals of startSetup: without a cluster, and on a member, where only a renewed certificate
// changes the banner.
const (
	standaloneInterval = 250 * time.Millisecond
	bannerInterval     = 10 * time.Second
)

// startSetup serves the web UI whenever the node has no cluster, and keeps the console's banner current, until end is
// called.
func (a *Agent) startSetup(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for warned := false; ctx.Err() == nil; {
			m := a.Current.Load()
			a.openStandalone(ctx)
			err := a.writeBanner()
			if err != nil && !warned {
				a.Log.Warn("cannot update the console banner", "err", err)
			}
			warned = err != nil
			interval, ended := standaloneInterval, (<-chan struct{})(nil)
			if m != nil && m.Ctx.Err() == nil {
				interval, ended = bannerInterval, m.Ctx.Done()
			}
			wait.SleepOrWake(ctx, interval, ended)
		}
	})
	return func() {
		cancel()
		wg.Wait()
		a.standalone.Wait()
	}
}

// openStandalone serves the setup UI on the API port, unless the node has a membership or is creating or ending one.
func (a *Agent) openStandalone(ctx context.Context) {
	if a.Current.Load() != nil || !a.membershipMu.TryLock() {
		return
	}
	defer a.membershipMu.Unlock()
	if a.refuseIfMember() == nil && !hasProxmoxVE() {
		a.standalone.Open(ctx)
	}
}

func (a *Agent) writeBanner() error {
	b, err := a.banner()
	if err != nil {
		return err
	}
	return b.Write(a.Opts.Paths.Banner(), a.Opts.Paths.AgettyReload)
}

// banner returns the console text that describes the node's web UI. It reads the membership from disk, so that it is
// also correct while the Member is starting.
func (a *Agent) banner() (banner.Banner, error) {
	url := func(mgmt string) string { return "https://" + net.JoinHostPort(mgmt, peer.APIPort) + "/" }
	ms, err := nodeconfig.LoadMembership(a.Opts.Paths.Membership())
	if err != nil {
		return banner.Banner{}, err
	}
	if ms == nil {
		standaloneCert, err := a.standalone.Certificate(time.Now())
		// The address is checked separately, because the standalone server can listen on an address that the node does
		// not have.
		unavailable := a.standalone.Unavailable() || hasProxmoxVE() ||
			checkLocalAddress(context.Background(), a.Cfg.Mgmt) != nil
		return banner.Banner{
			Node: a.Cfg.Node, URL: url(a.Cfg.Mgmt), Unavailable: unavailable, Cert: standaloneCert.Cert,
		}, err
	}
	b := banner.Banner{Node: ms.Node.Name, Cluster: ms.Cluster.Name, URL: url(ms.Node.Mgmt)}
	if m := a.Current.Load(); m != nil {
		b.Cert, b.BrowserCert = m.Certs.Cert(), m.browserCertificate().Leaf
	} else {
		b.Cert, err = certs.LoadCert(a.Opts.Paths.NodeCert())
	}
	return b, err
}

// listenUnix creates the root-only socket, replacing one that a dead agent left.
func listenUnix(ctx context.Context, path string) (net.Listener, error) {
	dialer := net.Dialer{Timeout: time.Second}
	if c, err := dialer.DialContext(ctx, "unix", path); err == nil {
		c.Close()
		return nil, fmt.Errorf("another agent is listening on %s; stop it first", path)
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("replace %s: %w", path, err)
	}
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		ln.Close()
		return nil, fmt.Errorf("listen on %s: %w", filepath.Base(path), err)
	}
	return ln, nil
}
