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
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// Custom is a certificate from a public authority that was installed on a node. It is served only for server names that
// it covers and the node's cluster certificate does not. Other nodes, and programs that trust the cluster CA, connect
// by the names and addresses in the cluster certificate, and accept no other certificate. It is safe for concurrent
// use.
type Custom struct {
	// DropFiles, unless nil, deletes the configuration files that [Custom.FollowFiles] reads. It is called before
	// another certificate replaces theirs. Set it before the first use.
	DropFiles func() error

	mu      sync.Mutex // serializes changes
	file    string     // the chain and its key
	cluster *x509.Certificate
	cert    atomic.Pointer[tls.Certificate]
}

// LoadCustom reads the file that [Custom.Set] writes, which need not exist. cluster is the node's certificate from the
// cluster CA.
func LoadCustom(file string, cluster *x509.Certificate) (*Custom, error) {
	o := &Custom{file: file, cluster: cluster}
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

// Leaf returns the certificate, or nil if there is none.
func (o *Custom) Leaf() *x509.Certificate {
	if c := o.cert.Load(); c != nil {
		return c.Leaf
	}
	return nil
}

// Set installs a PEM chain, leaf first, and its PEM key. Without a key, it reuses the current one. It returns
// ErrMismatch if they do not belong together.
func (o *Custom) Set(chain, key []byte) error { return o.replace("", chain, key) }

// The first line of the file records where the certificate came from. PEM parsers skip it.
const (
	acmeMark  = "# issued by ACME\n"
	filesMark = "# from the configuration files\n"
)

// SetFromACME is like [Custom.Set], for a text with both chain and key.
func (o *Custom) SetFromACME(text []byte) error { return o.replace(acmeMark, text, text) }

// IsFromACME reports whether the certificate was obtained through ACME, rather than uploaded.
func (o *Custom) IsFromACME() bool { return o.isMarked(acmeMark) }

func (o *Custom) isMarked(mark string) bool {
	text, err := os.ReadFile(o.file)
	return err == nil && strings.HasPrefix(string(text), mark)
}

// FollowFiles installs the chain and key that read returns, and removes their certificate once the chain is gone. If
// they cannot be served, the current certificate stays. So does an uploaded or ordered one that is not older, unless
// the files were just written: they may be left over from an earlier release or a restored backup.
func (o *Custom) FollowFiles(read func() (chain, key []byte), justWritten bool) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	chain, key := read()
	if len(chain) == 0 {
		if o.isMarked(filesMark) {
			return o.remove()
		}
		return nil
	}
	cert, err := o.parseFiles(chain, key, justWritten)
	if err != nil {
		return err
	}
	return o.install(filesMark, cert)
}

// CheckFiles returns the reason why [Custom.FollowFiles] does not serve a chain and key.
func (o *Custom) CheckFiles(chain, key []byte) error {
	_, err := o.parseFiles(chain, key, false)
	return err
}

func (o *Custom) parseFiles(chain, key []byte, justWritten bool) (tls.Certificate, error) {
	cert, err := o.parse(chain, key)
	current, fromFiles := o.Leaf(), o.isMarked(filesMark)
	switch {
	case err != nil, fromFiles && cert.Leaf.Equal(current):
	case time.Now().After(cert.Leaf.NotAfter):
		err = fmt.Errorf("it expired on %s; renew it, or delete both files", cert.Leaf.NotAfter.Format(time.DateOnly))
	case !justWritten && !fromFiles && current != nil && !cert.Leaf.NotBefore.After(current.NotBefore):
		err = errors.New("it is not newer than the node's uploaded or ordered certificate; " +
			"delete both files, or upload them with 'pvenode cert set --force'")
	}
	return cert, err
}

// PEM returns the chain and the key of an uploaded or ordered certificate, or nil.
func (o *Custom) PEM() (chain, key []byte) {
	text, err := os.ReadFile(o.file)
	block, chain := pem.Decode(text)
	if err != nil || block == nil || strings.HasPrefix(string(text), filesMark) {
		return nil, nil
	}
	return chain, pem.EncodeToMemory(block)
}

func (o *Custom) replace(mark string, chain, key []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	cert, err := o.parse(chain, key)
	if err == nil && o.DropFiles != nil {
		err = o.DropFiles()
	}
	if err != nil {
		return err
	}
	return o.install(mark, cert)
}

func (o *Custom) parse(chain, key []byte) (cert tls.Certificate, err error) {
	if o.cluster == nil {
		return cert, errors.New("cannot read this node's cluster certificate: check the agent log")
	}
	if len(key) == 0 {
		if key, err = os.ReadFile(o.file); err != nil {
			return cert, fmt.Errorf("%w: no private key is stored yet, so you must provide one", ErrMismatch)
		}
	}
	if cert, err = tls.X509KeyPair(chain, key); err != nil {
		return cert, fmt.Errorf("%w: %w", ErrMismatch, err)
	}
	if !slices.ContainsFunc(cert.Leaf.DNSNames, func(name string) bool {
		return o.cluster.VerifyHostname(name) != nil
	}) {
		return cert, fmt.Errorf("%w: it covers only names that the cluster certificate already covers (%s), "+
			"so it would never be served: use a certificate with a domain name", ErrMismatch,
			strings.Join(o.cluster.DNSNames, ", "))
	}
	return cert, nil
}

func (o *Custom) install(mark string, cert tls.Certificate) error {
	text, err := encodeWithKey(cert)
	if err != nil {
		return err
	}
	if err := sys.WriteFile(o.file, append([]byte(mark), text...)); err != nil {
		return err
	}
	o.cert.Store(&cert)
	return nil
}

// encodeWithKey encodes only the key and the chain, dropping anything else that the input contained.
func encodeWithKey(cert tls.Certificate) ([]byte, error) {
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

// Remove deletes the custom certificate, so that all clients get the cluster's again.
func (o *Custom) Remove() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.DropFiles != nil {
		if err := o.DropFiles(); err != nil {
			return err
		}
	}
	return o.remove()
}

// RemoveKeepingFiles is like [Custom.Remove], but does not call DropFiles.
func (o *Custom) RemoveKeepingFiles() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.remove()
}

func (o *Custom) remove() error {
	if err := os.Remove(o.file); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove this node's custom certificate: %w", err)
	}
	o.cert.Store(nil)
	return nil
}

// For is a tls.Config's GetCertificate, which is called for clients that send a server name.
func (o *Custom) For(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	if c := o.cert.Load(); c != nil && c.Leaf.VerifyHostname(hello.ServerName) == nil &&
		o.cluster.VerifyHostname(hello.ServerName) != nil {
		return c, nil
	}
	return nil, nil // use the cluster certificate
}
