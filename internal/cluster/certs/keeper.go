package certs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// How long before its expiry a certificate is renewed. The CA is renewed earlier, because no node certificate can
// outlast it.
const (
	CARenewal   = 2 * 365 * 24 * time.Hour
	NodeRenewal = 365 * 24 * time.Hour
)

// Files are the PEM files of a node.
type Files struct{ CA, Cert, Key string }

// Keeper holds a node's certificate and replaces it while the node runs. A renewal keeps the node's key, which is what
// other members know the node by, so they accept the old and the new certificate alike. It is safe for concurrent use.
type Keeper struct {
	files    Files
	changeMu sync.Mutex // held while a certificate is replaced
	current  atomic.Pointer[Browser]
}

// Open reads a node's certificates. They may have expired.
func Open(f Files) (*Keeper, error) {
	self, err := Load(f.Cert, f.Key)
	if err != nil {
		return nil, fmt.Errorf("load the node certificate: %w", err)
	}
	ca, err := LoadCert(f.CA)
	if err != nil {
		return nil, fmt.Errorf("load the cluster CA: %w", err)
	}
	k := &Keeper{files: f}
	k.use(self, ca)
	return k, nil
}

func (k *Keeper) use(self Pair, ca *x509.Certificate) {
	k.current.Store(&Browser{File: filepath.Join(filepath.Dir(k.files.Cert), "browser.pem"), Node: self, CA: ca})
}

// Cert returns the node's current certificate.
func (k *Keeper) Cert() *x509.Certificate { return k.current.Load().Node.Cert }

// CA returns the CA certificate that the node presents.
func (k *Keeper) CA() *x509.Certificate { return k.current.Load().CA }

// Browser returns the source of the certificate for browsers.
func (k *Keeper) Browser() *Browser { return k.current.Load() }

// TLSCertificate returns the node's current certificate with its chain and key.
func (k *Keeper) TLSCertificate() tls.Certificate {
	c := k.current.Load()
	return c.Node.TLSCertificate(c.CA)
}

// Server is [ServerOptionalClient] with the current certificate.
func (k *Keeper) Server() *tls.Config {
	config := ServerOptionalClient(k.current.Load().Node, k.CA(), nil)
	config.Certificates = nil
	config.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		cert := k.TLSCertificate()
		return &cert, nil
	}
	return config
}

// Client is [Client] with the current certificate.
func (k *Keeper) Client() *tls.Config {
	config := Client(k.current.Load().Node, k.CA(), nil)
	config.Certificates = nil
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		cert := k.TLSCertificate()
		return &cert, nil
	}
	return config
}

// Renew issues a new certificate, saves it, and presents it on all new connections, including those of the store. caKey
// is the CA's key as PEM. The certificate is for addresses, or for the current ones if addresses is nil.
func (k *Keeper) Renew(caKey []byte, addresses []string, now time.Time) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	old := k.current.Load()
	ca, err := ParsePair(EncodeCert(old.CA), caKey)
	if err != nil {
		return fmt.Errorf("read the key of the cluster CA: %w", err)
	}
	ips := slices.DeleteFunc(slices.Clone(old.Node.Cert.IPAddresses), net.IPv4(127, 0, 0, 1).Equal)
	if addresses != nil {
		if ips, err = parseIPs(addresses); err != nil {
			return err
		}
	}
	t := ca.template(old.Node.Cert.Subject.CommonName, ips, now)
	t.NotBefore = earlier(t.NotBefore, old.Node.Cert.NotBefore) // so that no node's clock finds it not yet valid
	t.ExtraExtensions = extensionOf(endorsementsIn(old.Node.Cert))
	cert, err := ca.create(t, old.Node.Key.Public())
	if err != nil {
		return err
	}
	if err := sys.WriteFile(k.files.Cert, EncodeCert(cert)); err != nil {
		return fmt.Errorf("save the node certificate: %w", err)
	}
	k.use(Pair{Cert: cert, Key: old.Node.Key}, old.CA)
	return nil
}

// SetCA saves and presents another certificate of the same CA. Errors: ErrMismatch if it has another key.
func (k *Keeper) SetCA(ca *x509.Certificate) error {
	k.changeMu.Lock()
	defer k.changeMu.Unlock()
	old := k.current.Load()
	if KeyID(ca) != KeyID(old.CA) {
		return fmt.Errorf("%w: the new CA certificate has another key", ErrMismatch)
	}
	if err := sys.WriteFile(k.files.CA, EncodeCert(ca)); err != nil {
		return fmt.Errorf("save the CA certificate: %w", err)
	}
	k.use(old.Node, ca)
	return nil
}

// Extended returns a certificate of the CA p with the same name and key that is valid for CAYears from now.
// Certificates signed under one verify under the other.
func (p Pair) Extended(now time.Time) (*x509.Certificate, error) {
	t := *p.Cert
	t.NotAfter = now.AddDate(CAYears, 0, 0)
	var err error
	if t.SerialNumber, err = newSerial(); err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &t, &t, p.Key.Public(), p.Key)
	if err != nil {
		return nil, fmt.Errorf("renew the cluster CA: %w", err)
	}
	return x509.ParseCertificate(der)
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
