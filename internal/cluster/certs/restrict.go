package certs

import (
	"context"
	"crypto/x509"
	"net"
	"net/http"
	"time"
)

// recheckInterval is how often the certificate of a request in progress is checked again.
const recheckInterval = 2 * time.Second

type connKey struct{}

// Restrict makes a TLS server pass the client's certificate, if there is one, to check before each request and while
// the request lasts. refuse answers a request that fails the first check; a later failure closes the connection. A
// handshake alone would not do, because a connection can outlive its client's membership.
func Restrict(
	srv *http.Server, check func(*x509.Certificate) error, refuse func(http.ResponseWriter, *http.Request, error),
) {
	next := srv.Handler
	srv.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(ctx, connKey{}, c)
	}
	srv.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.TLS == nil || len(r.TLS.PeerCertificates) == 0 {
			next.ServeHTTP(w, r)
			return
		}
		cert := r.TLS.PeerCertificates[0]
		if err := check(cert); err != nil {
			w.Header().Set("Connection", "close")
			refuse(w, r, err)
			return
		}
		conn, _ := r.Context().Value(connKey{}).(net.Conn)
		done := make(chan struct{})
		defer close(done)
		defer time.AfterFunc(recheckInterval, func() {
			for check(cert) == nil {
				select {
				case <-done:
					return
				case <-time.After(recheckInterval):
				}
			}
			_ = conn.Close() // the handler sees the error
		}).Stop()
		next.ServeHTTP(w, r)
	})
}
