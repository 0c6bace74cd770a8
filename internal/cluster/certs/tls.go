package certs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"
)

// Clock returns the time against which certificates are checked. nil means the system clock.
type Clock func() time.Time

// TLSCertificate returns the pair with the CA appended, so that a peer that knows only the CA's fingerprint finds the
// CA in the chain.
func (p Pair) TLSCertificate(ca *x509.Certificate) tls.Certificate {
	return tls.Certificate{Certificate: [][]byte{p.Cert.Raw, ca.Raw}, PrivateKey: p.Key, Leaf: p.Cert}
}

// ServerOptionalClient returns the configuration of a member's server. It accepts clients without a certificate, but a
// presented one must be signed by ca. The caller must check ConnectionState.VerifiedChains (see [PeerName]) before
// doing anything that is reserved for members.
func ServerOptionalClient(p Pair, ca *x509.Certificate, clock Clock) *tls.Config {
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{p.TLSCertificate(ca)},
		ClientAuth:   tls.VerifyClientCertIfGiven,
		ClientCAs:    Roots(ca),
		Time:         clock,
	}
}

// Client returns the configuration for connecting to another member. It presents p, and requires a certificate from ca
// for the dialed host.
func Client(p Pair, ca *x509.Certificate, clock Clock) *tls.Config {
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{p.TLSCertificate(ca)},
		RootCAs:      Roots(ca),
		Time:         clock,
	}
}

// ClientByFingerprint returns the configuration of a node that has no certificate yet and knows only the CA's
// fingerprint, with or without colons. The server must present a chain that ends in exactly that CA, with a certificate
// for serverName, the dialed host. The handshake fails with ErrMismatch or an x509 error.
func ClientByFingerprint(fingerprint, serverName string, clock Clock) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		ServerName: serverName,
		Time:       clock,
		// Standard verification needs the CA, which arrives only with this handshake. VerifyConnection replaces it.
		InsecureSkipVerify: true, //nolint:gosec // see above
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, err := verifyByFingerprint(cs.PeerCertificates, fingerprint, serverName, clock)
			return err
		},
	}
}

// CAOf returns the CA that a connection made with ClientByFingerprint was verified against.
func CAOf(cs tls.ConnectionState, fingerprint string) (*x509.Certificate, error) {
	for _, c := range cs.PeerCertificates {
		if c.IsCA && Fingerprint(c) == plainFingerprint(fingerprint) {
			return c, nil
		}
	}
	return nil, fmt.Errorf("%w: the server did not present the cluster CA", ErrMismatch)
}

func verifyByFingerprint(
	chain []*x509.Certificate, fingerprint, serverName string, clock Clock,
) (*x509.Certificate, error) {
	ca, err := CAOf(tls.ConnectionState{PeerCertificates: chain}, fingerprint)
	if err != nil {
		return nil, err
	}
	opts := x509.VerifyOptions{
		Roots:     Roots(ca),
		DNSName:   serverName,
		KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
	}
	if clock != nil {
		opts.CurrentTime = clock()
	}
	if _, err := chain[0].Verify(opts); err != nil {
		return nil, fmt.Errorf("verify server %s: %w", serverName, err)
	}
	return ca, nil
}

// PeerName returns the node name in the peer's verified certificate, or "" if it presented none.
func PeerName(cs *tls.ConnectionState) string {
	if cs == nil || len(cs.VerifiedChains) == 0 {
		return ""
	}
	return cs.VerifiedChains[0][0].Subject.CommonName
}

// Roots trusts the key of ca, whatever its expiry date: the CA certificate is renewed while connections and pools that
// were built from the old one are still in use. The expiry of each node's certificate is checked as usual.
func Roots(ca *x509.Certificate) *x509.CertPool {
	anchor := *ca
	anchor.NotAfter = time.Date(9999, 12, 31, 0, 0, 0, 0, time.UTC)
	p := x509.NewCertPool()
	p.AddCert(&anchor)
	return p
}
