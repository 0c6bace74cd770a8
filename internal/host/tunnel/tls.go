package tunnel

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"math/big"
	"net"
	"time"
)

// name is the subject of both ends' certificate.
const name = "sauh-tunnel"

// tlsConfig derives the TLS configuration of both ends from the key. Only a holder of the key can present the one
// certificate that they accept. So an end does not need its node's certificate, which would give it access to the
// cluster.
func tlsConfig(key []byte) (*tls.Config, error) {
	seed, err := hkdf.Key(sha256.New, key, nil, name, ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("tunnel: key: %w", err)
	}
	private := ed25519.NewKeyFromSeed(seed)
	public := private.Public().(ed25519.PublicKey)
	id := sha256.Sum256(public)
	// Everything is derived from the key, so that both ends create the same certificate.
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name},
		NotBefore: time.Unix(0, 0), NotAfter: time.Unix(1<<33, 0), // their clocks may differ
		SubjectKeyId: id[:20], AuthorityKeyId: id[:20],
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	der, err := x509.CreateCertificate(nil, template, template, public, private)
	if err != nil {
		return nil, fmt.Errorf("tunnel: certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("tunnel: certificate: %w", err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: name, RootCAs: pool, ClientCAs: pool,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		Certificates:           []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private, Leaf: cert}},
		SessionTicketsDisabled: true,
	}, nil
}

// idleConn is a connection whose reads fail after idleTimeout. The other end sends keepalives more often than that.
type idleConn struct{ net.Conn }

func (c idleConn) Read(b []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(idleTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}
