package rootfs

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"time"

	"golang.org/x/crypto/ssh"
)

// Some packages create a private key when they are installed, so everyone who downloads a template has it.

// replaceable reports whether name is a regular file that no .pve-ignore file protects.
func (t tree) replaceable(name string) bool {
	info, err := t.Lstat(name)
	return err == nil && info.Mode().IsRegular() && !t.ignored(name)
}

// resetTLSKeys replaces the self-signed default certificates that exist, with their keys.
func (t tree) resetTLSKeys() error {
	for _, pair := range []struct{ key, certificate string }{
		{"/etc/ssl/private/ssl-cert-snakeoil.key", "/etc/ssl/certs/ssl-cert-snakeoil.pem"}, // Debian and Ubuntu
		{"/etc/pki/tls/private/localhost.key", "/etc/pki/tls/certs/localhost.crt"},         // the Red Hat family
		{"/etc/pki/tls/private/postfix.key", "/etc/pki/tls/certs/postfix.pem"},
		{"/etc/pki/dovecot/private/dovecot.pem", "/etc/pki/dovecot/certs/dovecot.pem"},
	} {
		if t.replaceable(pair.key) && (!t.lexists(pair.certificate) || t.replaceable(pair.certificate)) {
			if err := t.resetTLSKey(pair.key, pair.certificate); err != nil {
				return err
			}
		}
	}
	return nil
}

// resetTLSKey keeps the certificate's names, so that OpenSSL's links to it stay valid. It leaves a certificate that an
// authority has signed, which is the administrator's.
func (t tree) resetTLSKey(keyFile, certificateFile string) error {
	now := time.Now()
	next := &x509.Certificate{
		Subject: pkix.Name{CommonName: "localhost"}, DNSNames: []string{"localhost"}, BasicConstraintsValid: true,
		NotBefore: now.Add(-time.Hour), NotAfter: now.AddDate(10, 0, 0), // ten years, as in Debian
	}
	text, _ := t.ReadFile(certificateFile, 1<<20) // one that is missing or invalid is replaced
	if block, _ := pem.Decode(text); block != nil {
		if old, err := x509.ParseCertificate(block.Bytes); err == nil {
			if !bytes.Equal(old.RawIssuer, old.RawSubject) {
				return nil
			}
			next.RawSubject, next.DNSNames, next.IPAddresses = old.RawSubject, old.DNSNames, old.IPAddresses
		}
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048) // as the packages do
	if err != nil {
		return err
	}
	certificate, err := x509.CreateCertificate(rand.Reader, next, next, key.Public(), key)
	if err != nil {
		return err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	private = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	if err := t.WriteFile(keyFile, private, 0o600); err != nil {
		return err
	}
	return t.WriteFile(certificateFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}), 0o644)
}

// resetDropbearKeys replaces the host keys of that SSH server with an Ed25519 and an ECDSA key. Deleting them is not
// enough, because Debian does not create them again.
func (t tree) resetDropbearKeys() error {
	file := func(kind string) string { return "/etc/dropbear/dropbear_" + kind + "_host_key" }
	found := false
	for _, kind := range []string{"dss", "rsa", "ecdsa", "ed25519"} {
		if !t.replaceable(file(kind)) {
			continue
		}
		found = true
		for _, name := range []string{file(kind), file(kind) + ".pub"} {
			if err := t.Remove(name); err != nil {
				return err
			}
		}
	}
	if !found {
		return nil
	}
	keys, err := newDropbearKeys()
	if err != nil {
		return err
	}
	for kind, key := range keys {
		if name := file(kind); !t.lexists(name) && !t.ignored(name) {
			if err := t.WriteFile(name, key, 0o600); err != nil {
				return err
			}
		}
	}
	return nil
}

// newDropbearKeys returns private keys by their kind, in Dropbear's format.
func newDropbearKeys() (map[string][]byte, error) {
	_, ed, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}
	ec, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	public, err := ssh.NewPublicKey(ec.Public())
	if err != nil {
		return nil, err
	}
	scalar, err := ec.Bytes()
	if err != nil {
		return nil, err
	}
	return map[string][]byte{
		"ed25519": ssh.Marshal(struct{ Type, Key string }{ssh.KeyAlgoED25519, string(ed)}),
		"ecdsa":   append(public.Marshal(), ssh.Marshal(struct{ D *big.Int }{new(big.Int).SetBytes(scalar)})...),
	}, nil
}
