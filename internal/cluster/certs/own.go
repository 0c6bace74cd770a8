package certs

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"sync/atomic"

	"sauh.dev/sauh/internal/host/sys"
)

// Own is a certificate that somebody gives a node, from an authority that browsers know. It is shown to who asks for the node by a name that stands in it and not in the cluster's:
// members, and programs that know the cluster's CA, ask by those names and addresses, and take no other certificate. It is safe for concurrent use.
type Own struct {
	file    string // the chain and its key
	cluster *x509.Certificate
	cert    atomic.Pointer[tls.Certificate]
}

// LoadOwn reads what [Own.Set] left in the file, which need not be there. cluster is the node's certificate from the cluster's CA.
func LoadOwn(file string, cluster *x509.Certificate) (*Own, error) {
	o := &Own{file: file, cluster: cluster}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return o, nil
	}
	if err != nil {
		return o, fmt.Errorf("load this node's custom certificate: %w", err)
	}
	cert, err := tls.X509KeyPair(text, text)
	if err != nil {
		return o, fmt.Errorf("load %s: %w", file, err)
	}
	o.cert.Store(&cert)
	return o, nil
}

// Leaf is the certificate, nil if there is none.
func (o *Own) Leaf() *x509.Certificate {
	if c := o.cert.Load(); c != nil {
		return c.Leaf
	}
	return nil
}

// Set takes a chain, the node's certificate first, and its key, both as PEM, from now on. Without a key it is the present one's. ErrMismatch if they do not belong together.
func (o *Own) Set(chain, key []byte) error { return o.set("", chain, key) }

// acmeMark is the first line of a file from [Own.SetFromACME]. PEM parsers skip it.
const acmeMark = "# issued by ACME\n"

// SetFromACME is like [Own.Set], for a text with both chain and key.
func (o *Own) SetFromACME(text []byte) error { return o.set(acmeMark, text, text) }

// IsFromACME reports whether the certificate was ordered, rather than uploaded.
func (o *Own) IsFromACME() bool {
	text, err := os.ReadFile(o.file)
	return err == nil && strings.HasPrefix(string(text), acmeMark)
}

func (o *Own) set(mark string, chain, key []byte) error {
	if o.cluster == nil {
		return errors.New("cannot read this node's cluster certificate: check the agent log")
	}
	if len(key) == 0 {
		var err error
		if key, err = os.ReadFile(o.file); err != nil {
			return fmt.Errorf("%w: no private key is stored yet, so you must provide one", ErrMismatch)
		}
	}
	cert, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrMismatch, err)
	}
	if !slices.ContainsFunc(cert.Leaf.DNSNames, func(name string) bool { return o.cluster.VerifyHostname(name) != nil }) {
		return fmt.Errorf("%w: it covers only names that the cluster certificate already covers (%s), so it would never be "+
			"served: use a certificate with a domain name", ErrMismatch, strings.Join(o.cluster.DNSNames, ", "))
	}
	text, err := printOwn(cert)
	if err != nil {
		return err
	}
	if err := sys.WriteFile(o.file, append([]byte(mark), text...)); err != nil {
		return err
	}
	o.cert.Store(&cert)
	return nil
}

// printOwn leaves out whatever else stood in the texts.
func printOwn(cert tls.Certificate) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	if err != nil {
		return nil, fmt.Errorf("encode key: %w", err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	for _, c := range cert.Certificate {
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: blockCert, Bytes: c})...)
	}
	return text, nil
}

// Remove has the cluster's certificate shown to everybody again.
func (o *Own) Remove() error {
	if err := os.Remove(o.file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove this node's custom certificate: %w", err)
	}
	o.cert.Store(nil)
	return nil
}

// For is a tls.Config's GetCertificate, which is asked for clients that say a name.
func (o *Own) For(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if c := o.cert.Load(); c != nil && c.Leaf.VerifyHostname(hello.ServerName) == nil && o.cluster.VerifyHostname(hello.ServerName) != nil {
		return c, nil
	}
	return nil, nil // the cluster's
}
