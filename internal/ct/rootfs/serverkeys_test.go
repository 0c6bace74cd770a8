package rootfs

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"testing"

	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

const (
	snakeoilKey         = "etc/ssl/private/ssl-cert-snakeoil.key"
	snakeoilCertificate = "etc/ssl/certs/ssl-cert-snakeoil.pem"
)

// certificateBy returns a certificate for the name "builder".
func certificateBy(t *testing.T, issuer string) string {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	own := &x509.Certificate{Subject: pkix.Name{CommonName: "builder"}, DNSNames: []string{"builder"}}
	parent := &x509.Certificate{Subject: pkix.Name{CommonName: issuer}}
	der := testutil.Value(x509.CreateCertificate(rand.Reader, own, parent, key.Public(), key))(t)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

func TestEachContainerGetsItsOwnDefaultTLSKey(t *testing.T) {
	c := newContainer(t, debian.with(files{snakeoilKey: "published", snakeoilCertificate: certificateBy(t, "builder")}))
	testutil.Must(t, os.Chown(c.path(snakeoilKey), 0, 104)) // the group ssl-cert
	for _, reset := range []func() error{
		func() error { return Initialize(c.root, Secrets{}) }, func() error { return ResetIdentity(c.root) },
	} {
		old := c.files()[snakeoilKey]
		testutil.Must(t, reset())
		pair := testutil.Value(tls.LoadX509KeyPair(c.path(snakeoilCertificate), c.path(snakeoilKey)))(t)
		if c.files()[snakeoilKey] == old || pair.Leaf.Subject.CommonName != "builder" {
			t.Errorf("the key is not new, or the subject is %s", pair.Leaf.Subject)
		}
		testutil.Must(t, pair.Leaf.VerifyHostname("builder"))
	}
	var st unix.Stat_t
	if unix.Stat(c.path(snakeoilKey), &st); st.Mode&0o777 != 0o640 || st.Gid != 104 {
		t.Errorf("the key has mode %o and group %d", st.Mode, st.Gid)
	}
	c.want(files{"etc/pki/tls/private/localhost.key": "", "etc/dropbear/dropbear_ed25519_host_key": ""})
}

func TestTheAdministratorsTLSKeyIsKept(t *testing.T) {
	for _, own := range []files{
		{snakeoilKey: "mine", snakeoilCertificate: certificateBy(t, "an authority")},
		{snakeoilKey: "-> /etc/letsencrypt/key", snakeoilCertificate: "-> /etc/letsencrypt/certificate"},
		{snakeoilKey: "mine", "etc/ssl/private/.pve-ignore.ssl-cert-snakeoil.key": "x"},
	} {
		c := newContainer(t, debian.with(own))
		testutil.Must(t, ResetIdentity(c.root))
		c.want(own)
	}
}

func TestDropbearGetsNewHostKeys(t *testing.T) {
	const ed, rsa = "etc/dropbear/dropbear_ed25519_host_key", "etc/dropbear/dropbear_rsa_host_key"
	c := newContainer(t, debian.with(files{ed: "published", ed + ".pub": "old", rsa: "published"}))
	testutil.Must(t, ResetIdentity(c.root))
	c.want(files{rsa: "", ed + ".pub": ""})
	var file struct {
		Type string
		Key  []byte
	}
	testutil.Must(t, ssh.Unmarshal([]byte(c.files()[ed]), &file))
	if file.Type != "ssh-ed25519" || !bytes.Equal(file.Key, ed25519.NewKeyFromSeed(file.Key[:ed25519.SeedSize])) {
		t.Errorf("the key is %+v", file)
	}
}
