package certs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	// browserValidity stays below the 825 days that Apple's systems accept, also from a private CA.
	browserValidity = 800 * 24 * time.Hour
	// browserRenewal is how long before its expiry the certificate is replaced.
	browserRenewal = 60 * 24 * time.Hour
	// browserRetry is the pause after a failed renewal.
	browserRetry = time.Minute
)

// Browser keeps the certificate that a node presents to browsers: a copy of the node's certificate, with the same key
// and names, that expires sooner and is renewed on demand. All other clients get the node's certificate, which
// changes far less often, so that pinned fingerprints last. It is safe for concurrent use.
type Browser struct {
	File string // keeps the certificate across restarts, because a browser ties a security exception to it
	Node Pair
	CA   *x509.Certificate

	mu          sync.Mutex
	cert        *x509.Certificate // guarded by mu
	lastAttempt time.Time         // the last renewal attempt; guarded by mu
}

// SelfSigned creates the server certificate of a node that has no cluster, and therefore no CA.
func SelfSigned(node string, addresses []string, now time.Time) (Pair, error) {
	ips, err := parseIPs(addresses)
	if err != nil {
		return Pair{}, err
	}
	key, err := newKey()
	if err != nil {
		return Pair{}, err
	}
	t := Pair{Cert: &x509.Certificate{NotAfter: now.Add(browserValidity)}}.template(node, ips, now)
	t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	cert, err := Pair{Cert: t, Key: key}.create(t, key.Public())
	return Pair{Cert: cert, Key: key}, err
}

// IsBrowser reports whether a client offers one of the reserved GREASE cipher suites of RFC 8701. Apple's TLS stack and
// Chromium do. Go, OpenSSL and Firefox do not, and they accept a certificate of any lifetime from a private CA.
func IsBrowser(hello *tls.ClientHelloInfo) bool {
	return slices.ContainsFunc(hello.CipherSuites, func(id uint16) bool {
		return id&0x0f0f == 0x0a0a && id>>8 == id&0xff
	})
}

// Certificate returns the certificate to present at now, and renews it first if necessary; caKey returns the CA's key
// as PEM. The certificate is usable even if a renewal fails with an error: it is then the previous one or the node's.
func (b *Browser) Certificate(now time.Time, caKey func() []byte) (_ tls.Certificate, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.cert == nil {
		saved, err := LoadCert(b.File)
		if err == nil && b.Node.Key.PublicKey.Equal(saved.PublicKey) && saved.CheckSignatureFrom(b.CA) == nil &&
			slices.EqualFunc(saved.IPAddresses, b.Node.Cert.IPAddresses, net.IP.Equal) {
			b.cert = saved
		}
	}
	valid := func() bool { return b.cert != nil && !now.Before(b.cert.NotBefore) && now.Before(b.cert.NotAfter) }
	due := !valid() || b.cert.NotAfter.Sub(now) < browserRenewal && b.cert.NotAfter.Before(b.Node.Cert.NotAfter)
	if due && now.Sub(b.lastAttempt).Abs() >= browserRetry {
		b.lastAttempt = now
		if err = b.renew(now, caKey()); err != nil {
			err = fmt.Errorf("renew %s: %w", b.File, err)
		}
	}
	if !valid() {
		return b.Node.TLSCertificate(b.CA), err
	}
	return Pair{Cert: b.cert, Key: b.Node.Key}.TLSCertificate(b.CA), err
}

func (b *Browser) renew(now time.Time, caKey []byte) error {
	ca, err := ParsePair(EncodeCert(b.CA), caKey)
	if err != nil {
		return err
	}
	serial, err := newSerial()
	if err != nil {
		return err
	}
	node := b.Node.Cert
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber:          serial,
		RawSubject:            node.RawSubject,
		DNSNames:              node.DNSNames,
		IPAddresses:           node.IPAddresses,
		NotBefore:             now.Add(-backdate),
		NotAfter:              slices.MinFunc([]time.Time{now.Add(browserValidity), node.NotAfter}, time.Time.Compare),
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}, ca.Cert, node.PublicKey, ca.Key)
	if err != nil {
		return err
	}
	if b.cert, err = x509.ParseCertificate(der); err != nil {
		return err
	}
	return sys.WriteFile(b.File, EncodeCert(b.cert))
}
