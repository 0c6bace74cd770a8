package etcd

import (
	"context"
	"errors"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// addressPoll is how often the member tries to listen on an address that no interface has yet. It is well below the
// second after which multipath TCP announces a returning address to the peers.
const addressPoll = 250 * time.Millisecond

// splitAbsent separates the URLs whose address no interface has. systemd-networkd assigns no address to a link without
// carrier, and etcd does not start unless it can bind all of its listeners.
func splitAbsent(ctx context.Context, urls []url.URL) (present, absent []url.URL) {
	var lc net.ListenConfig
	for _, u := range urls {
		ln, err := lc.Listen(ctx, "tcp", net.JoinHostPort(u.Hostname(), "0"))
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			absent = append(absent, u)
			continue
		}
		if err == nil {
			_ = ln.Close()
		}
		present = append(present, u)
	}
	return present, absent
}

// serveLate serves peers on u, with the settings of etcd's own listeners, from the time its address appears until the
// member stops.
func (s *Server) serveLate(u url.URL, logger *slog.Logger) {
	if logger == nil {
		logger = slog.New(slog.DiscardHandler)
	}
	logger.Warn("no interface has this address yet; the store will listen on it when it appears", "address", u.Host)
	ticker := time.NewTicker(addressPoll)
	defer ticker.Stop()
	for reported := false; ; {
		select {
		case <-s.ctx.Done():
			return
		case <-ticker.C:
		}
		peerTLS := s.peerTLS
		ln, err := transport.NewListenerWithOpts(u.Host, u.Scheme, transport.WithTLSInfo(&peerTLS),
			transport.WithTimeout(rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout))
		if err == nil {
			logger.Info("the store now listens on the address", "address", u.Host)
			err = s.servePeers(ln)
		}
		if !reported && s.ctx.Err() == nil && !errors.Is(err, syscall.EADDRNOTAVAIL) {
			reported = true
			logger.Error("cannot serve peers on the address; retrying", "address", u.Host, "err", err)
		}
	}
}

func (s *Server) servePeers(ln net.Listener) error {
	srv := &http.Server{
		Handler:     etcdhttp.NewPeerHandler(s.etcd.GetLogger(), s.etcd.Server),
		ReadTimeout: 5 * time.Minute,
		ErrorLog:    log.New(io.Discard, "", 0),
	}
	defer context.AfterFunc(s.ctx, func() { _ = srv.Close() })()
	return srv.Serve(ln)
}
