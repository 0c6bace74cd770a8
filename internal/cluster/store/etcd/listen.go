package etcd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"path"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/host/network"
)

// addressPoll is how often the member tries to listen on an address that no interface has yet. It is well below the
// second after which multipath TCP announces a returning address to the peers.
const addressPoll = 250 * time.Millisecond

// peerPort serves the other members in place of etcd's own listeners, which accept every certificate of the CA, and do
// not start unless every address exists. systemd-networkd assigns no address to a link without carrier.
type peerPort struct {
	verify      func(cert *x509.Certificate, listed bool) error
	tls         *tls.Config
	listeners   []net.Listener
	pendingURLs []url.URL // the URLs whose address no interface has yet

	member   *etcdserver.EtcdServer
	server   http.Server
	cancel   context.CancelFunc
	routines sync.WaitGroup
}

// listenForPeers takes over the peer URLs that ec would listen on. The caller closes the port.
func listenForPeers(ec *embed.Config, verify func(*x509.Certificate, bool) error) (*peerPort, error) {
	config, err := ec.PeerTLSInfo.ServerConfig() // it reads the node's certificate again for each connection
	if err != nil {
		return nil, err
	}
	ca, err := certs.LoadCert(ec.PeerTLSInfo.TrustedCAFile)
	if err != nil {
		return nil, err
	}
	config.ClientCAs, config.NextProtos = certs.Roots(ca), nil
	p := &peerPort{verify: verify, tls: config, cancel: func() {}}
	for _, u := range ec.ListenPeerUrls {
		switch ln, err := p.listen(u); {
		case errors.Is(err, syscall.EADDRNOTAVAIL):
			p.pendingURLs = append(p.pendingURLs, u)
		case err != nil:
			p.close()
			return nil, err
		default:
			p.listeners = append(p.listeners, ln)
		}
	}
	ec.ListenPeerUrls = nil
	return p, nil
}

// portReleaseTimeout is how long listen waits for a port that is in use. A killed predecessor of this process holds the
// port until it has fully exited, and so does a child that it was starting.
const portReleaseTimeout = 3 * time.Second

func (p *peerPort) listen(u url.URL) (net.Listener, error) {
	for deadline := time.Now().Add(portReleaseTimeout); ; time.Sleep(20 * time.Millisecond) {
		ln, err := network.Listen(context.Background(), u.Host)
		if err == nil {
			return tls.NewListener(timeoutListener{ln, rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout}, p.tls), nil
		}
		if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(deadline) {
			return nil, err
		}
	}
}

// check refuses the certificate of a peer that is not a member.
func (p *peerPort) check(cert *x509.Certificate) error {
	if p.verify == nil {
		return nil
	}
	listed := false
	for _, m := range p.member.Cluster().Members() {
		listed = listed || m.Name == cert.Subject.CommonName
	}
	return p.verify(cert, listed)
}

// serve connects the port to a member that has started, and makes the member verify the peers that it dials.
func (p *peerPort) serve(e *embed.Etcd, twoNetworks bool, logger *slog.Logger) error {
	p.member = e.Server
	if err := p.verifyDialed(twoNetworks); err != nil {
		return err
	}
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	peers := etcdhttp.NewPeerHandler(e.GetLogger(), e.Server)
	p.server.Handler, p.server.ReadTimeout, p.server.ErrorLog = peers, 5*time.Minute, log.New(io.Discard, "", 0)
	certs.Restrict(&p.server, p.check, func(w http.ResponseWriter, r *http.Request, err error) {
		if p.isRemovalCheck(r) {
			peers.ServeHTTP(w, r)
			return
		}
		// Not 403 or 410: etcd takes those to mean that it was removed, and this member may only be behind.
		http.Error(w, err.Error(), http.StatusUnauthorized)
	})
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(context.Background())
	for _, ln := range p.listeners {
		p.routines.Go(func() {
			if err := p.server.Serve(ln); !errors.Is(err, http.ErrServerClosed) {
				logger.Error("the store no longer serves peers on the address", "address", ln.Addr(), "err", err)
			}
		})
	}
	for _, u := range p.pendingURLs {
		p.routines.Go(func() { p.serveWhenAvailable(ctx, u, logger) })
	}
	return nil
}

// isRemovalCheck reports whether the request is one of the two by which a removed member learns of its removal: a
// stream, which etcd refuses for a removed ID, and the member list that removedByPeers reads.
func (p *peerPort) isRemovalCheck(r *http.Request) bool {
	if r.Method != http.MethodGet {
		return false
	}
	id, err := types.IDFromString(path.Base(r.URL.Path))
	stream := err == nil && strings.HasPrefix(r.URL.Path, rafthttp.RaftStreamPrefix+"/")
	return r.URL.Path == "/members" || stream && p.member.IsIDRemoved(uint64(id))
}

// serveWhenAvailable serves peers on u as soon as its address appears.
func (p *peerPort) serveWhenAvailable(ctx context.Context, u url.URL, logger *slog.Logger) {
	logger.Warn("no interface has this address yet; the store will listen on it when it appears", "address", u.Host)
	ticker := time.NewTicker(addressPoll)
	defer ticker.Stop()
	for reported := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		ln, err := p.listen(u)
		if err == nil {
			logger.Info("the store now listens on the address", "address", u.Host)
			err = p.server.Serve(ln)
		}
		if !reported && ctx.Err() == nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			reported = true
			logger.Error("cannot serve peers on the address; retrying", "address", u.Host, "err", err)
		}
	}
}

// close ends all connections. Call it after the member has stopped, because the member needs them to transfer the
// leadership.
func (p *peerPort) close() {
	p.cancel()
	_ = p.server.Close()
	for _, ln := range p.listeners {
		_ = ln.Close() // already closed if it was served
	}
	p.routines.Wait()
}

// verifyDialed replaces the member's three HTTP transports by ones that check each peer. Those for streams also get a
// [dialStreams]. etcd has no setting for either; see streams.go.
func (p *peerPort) verifyDialed(twoNetworks bool) error {
	server := reflect.ValueOf(p.member).Elem()
	raft, _ := privateField(server.FieldByName("r"), "transport").(*rafthttp.Transport)
	if raft == nil {
		return errors.New("etcd's Raft transport was not found")
	}
	owners := map[string]reflect.Value{
		"streamRt": reflect.ValueOf(raft).Elem(), "pipelineRt": reflect.ValueOf(raft).Elem(), "peerRt": server,
	}
	for name, owner := range owners {
		original, _ := privateField(owner, name).(*http.Transport)
		if original == nil {
			return errors.New("etcd's transport " + name + " was not found")
		}
		checked := original.Clone()
		checked.TLSClientConfig.RootCAs = p.tls.ClientCAs
		checked.TLSClientConfig.VerifyConnection = func(cs tls.ConnectionState) error {
			return p.check(cs.PeerCertificates[0])
		}
		if name == "streamRt" {
			dialStreams(checked, raft.DialTimeout, rafthttp.ConnReadTimeout, twoNetworks)
		} else if twoNetworks {
			dialRequests(checked, raft.DialTimeout)
		}
		// unlike changing a field, this is safe while the transport is in use
		original.RegisterProtocol("https", checked)
	}
	return nil
}
