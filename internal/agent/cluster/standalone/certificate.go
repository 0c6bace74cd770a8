package standalone

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/cluster/certs"
)

// Certificate returns the certificate that the server presents at the given time. It is kept across restarts and
// memberships, because a browser ties its security exception to it. It is replaced if it does not match the node's name
// and addresses, or is not valid at that time.
func (s *Server) Certificate(now time.Time) (certs.Pair, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	certFile, keyFile := s.Paths.StandaloneCert(), s.Paths.StandaloneKey()
	if s.cert.Cert == nil {
		s.cert, _ = certs.Load(certFile, keyFile) // one that is missing or damaged is replaced
	}
	if s.certMatches(s.cert.Cert, now) {
		return s.cert, nil
	}
	pair, err := certs.SelfSigned(s.Config.Node, s.addresses(), now)
	if err != nil {
		return pair, fmt.Errorf("create a self-signed certificate: %w", err)
	}
	if err := pair.Save(certFile, keyFile); err != nil {
		s.Log.Warn("the web UI's certificate will change when the agent restarts", "err", err)
	}
	s.cert = pair
	return pair, nil
}

func (s *Server) certMatches(cert *x509.Certificate, now time.Time) bool {
	lacks := func(name string) bool { return cert.VerifyHostname(name) != nil }
	return cert != nil && !now.Before(cert.NotBefore) && now.Before(cert.NotAfter) &&
		!lacks(s.Config.Node) && !slices.ContainsFunc(s.addresses(), lacks)
}

func (s *Server) tlsCertificate(*tls.ClientHelloInfo) (*tls.Certificate, error) {
	pair, err := s.Certificate(time.Now())
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{pair.Cert.Raw}, PrivateKey: pair.Key, Leaf: pair.Cert}, nil
}
