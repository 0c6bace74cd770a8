package sshkeys_test

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"strings"
	"testing"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/core/sshkeys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/testutil/textvariants"
)

func newKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) }

func public(t *testing.T, key any) string {
	t.Helper()
	signer, err := ssh.NewSignerFromKey(key)
	testutil.Must(t, err)
	return strings.TrimSpace(string(ssh.MarshalAuthorizedKey(signer.PublicKey())))
}

// wire returns a key with these fields, the first of which is its type.
func wire(fields ...string) string {
	var blob []byte
	for _, f := range fields {
		blob = append(blob, ssh.Marshal(struct{ Field string }{f})...)
	}
	return fields[0] + " " + base64.StdEncoding.EncodeToString(blob)
}

func TestKeysThatOpenSSHAcceptsAreKept(t *testing.T) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, 1024) //nolint:gosec // the smallest that OpenSSH accepts
	testutil.Must(t, err)
	ecKey, err := ecdsa.GenerateKey(elliptic.P384(), rand.Reader)
	testutil.Must(t, err)
	signer, err := ssh.NewSignerFromKey(newKey())
	testutil.Must(t, err)
	cert := &ssh.Certificate{Key: signer.PublicKey(), CertType: ssh.UserCert}
	testutil.Must(t, cert.SignCert(rand.Reader, signer))
	key := public(t, newKey())
	for _, text := range []string{
		"", key, key + " Ann’s PRIVATE KEY – laptop\n", "# admins\n\n  " + key + "\t\n" + public(t, ecKey) + "\n",
		public(t, rsaKey), strings.Replace(public(t, rsaKey), "ssh-rsa", "rsa-sha2-512", 1),
		`no-pty,No-X11-Forwarding,from="10.0.0.0/8",command="echo \"a b\"" ` + key + " backup",
		string(ssh.MarshalAuthorizedKey(cert)),
		wire("sk-ssh-ed25519@openssh.com", strings.Repeat("k", 32), "ssh:"),
		wire("ssh-xmss@openssh.com", "XMSS_SHA2-256_W16_H10", strings.Repeat("k", 64)),
	} {
		if got, err := sshkeys.Clean(text); err != nil || got != text {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func TestVariantsOfAKeyFileGiveTheSameKeys(t *testing.T) {
	key := public(t, newKey()) + " ann"
	for name, text := range textvariants.All(key + "\n" + key + "\n") {
		got, err := sshkeys.Clean(text)
		lines := strings.Split(strings.TrimSpace(got), "\n")
		if err != nil || len(lines) != 2 || strings.TrimSpace(lines[0]) != key || lines[1] != key {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}

func TestInvalidKeysAreRefusedWithTheCause(t *testing.T) {
	key := public(t, newKey())
	for text, want := range map[string]string{
		"this is not a key":                          "line 1 is not a public key",
		key + "\n\n" + key[:40] + "\n" + key[40:]:    "line 3 is a damaged or incomplete key",
		key[len("ssh-ed25519 "):]:                    "is not a public key",
		strings.Replace(key, "ed25519", "rsa", 1):    "damaged",
		`"` + key + ` ann"`:                          "quotes around it",
		key + " " + key:                              "two keys",
		"ann: " + key:                                "not an option",
		strings.Replace(key, "-", "–", 1):            "typographic dash",
		sshkeys.Encode(key):                          "percent-encoded twice",
		"---- BEGIN SSH2 PUBLIC KEY ----\nAAAA\n":    "ssh-keygen -i -f",
		"-----BEGIN PUBLIC KEY-----\nMIIB\n":         "-m PKCS8",
		wire("ssh-ed25519", strings.Repeat("k", 31)): "damaged",
	} {
		if _, err := sshkeys.Clean(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestPrivateKeysAreRefusedInEveryFormat(t *testing.T) {
	block, err := ssh.MarshalPrivateKey(newKey(), "")
	testutil.Must(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(newKey())
	testutil.Must(t, err)
	openSSH := string(pem.EncodeToMemory(block))
	texts := []string{
		openSSH, public(t, newKey()) + " " + strings.ReplaceAll(openSSH, "\n", " "), sshkeys.Encode(openSSH),
		"# " + strings.ReplaceAll(openSSH, "\n", "\n# "), base64.StdEncoding.EncodeToString(block.Bytes),
		"PuTTY-User-Key-File-3: ssh-ed25519\nEncryption: none\nPrivate-Lines: 1\nAAAA\n",
		"---- BEGIN SSH2 ENCRYPTED PRIVATE KEY ----\nP2/56w\n",
	}
	for _, kind := range []string{"", "RSA ", "EC ", "DSA ", "ENCRYPTED "} {
		texts = append(texts, string(pem.EncodeToMemory(&pem.Block{Type: kind + "PRIVATE KEY", Bytes: der})))
	}
	for i, text := range texts {
		for name, variant := range textvariants.All(text) {
			if got, err := sshkeys.Clean(variant); got != "" || !errors.Is(err, sshkeys.ErrPrivate) {
				t.Errorf("key %d, %s: got %v", i, name, err)
			}
		}
	}
}

func TestAStoredDSAKeyStaysValid(t *testing.T) {
	if got, err := sshkeys.Clean(testutil.DSAPublicKey); err != nil || got != testutil.DSAPublicKey {
		t.Errorf("got %q, %v", got, err)
	}
}
