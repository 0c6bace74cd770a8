package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/netip"
	"slices"
	"time"
)

// ParseWithKey reads a PEM text that has a private key and its certificate chain.
func ParseWithKey(text []byte) (*tls.Certificate, error) {
	cert, err := tls.X509KeyPair(text, text)
	if err != nil {
		return nil, err
	}
	return &cert, nil
}

// EncodeWithKey is the inverse of [ParseWithKey].
func EncodeWithKey(cert tls.Certificate) ([]byte, error) { return encodeWithKey(cert) }

// sharedTemplate describes the certificate of the cluster address. Its subject cannot be a node's name, and it is not a
// client certificate, so it cannot authenticate a member.
func (p Pair) sharedTemplate(addr netip.Addr, name string, now time.Time) *x509.Certificate {
	t := p.template("cluster address", []net.IP{addr.AsSlice()}, now)
	t.DNSNames = slices.DeleteFunc([]string{name, "localhost"}, func(s string) bool { return s == "" })
	t.NotAfter = earlier(now.Add(browserValidity), p.Cert.NotAfter)
	t.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
	return t
}

// IssueShared returns the certificate of the cluster address (the floating IP address of the API) with its key, signed
// by the CA p. All nodes present the same one, so that a pinned fingerprint and a browser's exception remain valid when
// the address moves to another node. name may be "".
func (p Pair) IssueShared(addr netip.Addr, name string, now time.Time) ([]byte, error) {
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	cert, err := p.create(p.sharedTemplate(addr, name, now), key.Public())
	if err != nil {
		return nil, err
	}
	return EncodeWithKey(Pair{Cert: cert, Key: key}.TLSCertificate(p.Cert))
}

// SharedIsCurrent reports whether a result of [Pair.IssueShared] still fits its arguments, and is not due for renewal.
func (p Pair) SharedIsCurrent(cert *x509.Certificate, addr netip.Addr, name string, now time.Time) bool {
	want := p.sharedTemplate(addr, name, now)
	due := cert.NotAfter.Sub(now) < browserRenewal && cert.NotAfter.Before(want.NotAfter)
	return !due && cert.VerifyHostname(addr.String()) == nil && slices.Equal(cert.DNSNames, want.DNSNames) &&
		cert.CheckSignatureFrom(p.Cert) == nil
}
