package acme_test

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"github.com/miekg/dns"

	"sauh.dev/sauh/internal/testutil"
)

const tsigSecret = "c2VjcmV0IG9mIHRoZSB6b25lIGV4YW1wbGUudGVzdCE="

// keyFile is in the form that tsig-keygen writes.
const keyFile = "key \"acme\" {\n\talgorithm hmac-sha256;\n\tsecret \"" + tsigSecret + "\";\n};\n"

const namedConfig = keyFile + `controls { };
options { directory "%s"; pid-file none; session-keyfile none; listen-on port %d { 127.0.0.1; }; listen-on-v6 { none; };
	recursion no; dnssec-validation no; notify no; };
zone "example.test" { type primary; file "zone"; update-policy { grant acme zonesub TXT; }; };
`

const zone = `$TTL 60
@ SOA ns hostmaster 1 60 60 60 1
@ NS ns
ns A 127.0.0.1
n1 A 127.0.0.1
cloud A 127.0.0.1
*.wild CNAME n1
_acme-challenge.delegated CNAME _acme-challenge.proofs
`

func freePort(t *testing.T) int {
	l := testutil.Value(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

func writeFile(t *testing.T, dir, name, text string) string {
	testutil.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700))
	return filepath.Join(dir, name)
}

// startBIND serves the zone example.test on loopback, and returns its port.
func startBIND(t *testing.T) int {
	const named = "/usr/sbin/named"
	if _, err := os.Stat(named); err != nil {
		t.Skip("BIND is not installed: run `sudo make test`")
	}
	dir, err := os.MkdirTemp("/var/cache/bind", "test") // where Debian's AppArmor profile lets BIND write
	if err != nil {
		t.Skipf("BIND needs its directory, which requires root: %v", err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	port := freePort(t)
	writeFile(t, dir, "zone", zone)
	ctx, cancel := context.WithCancel(context.Background())
	var output strings.Builder
	cmd := exec.CommandContext(ctx, named, "-g", "-n", "1",
		"-c", writeFile(t, dir, "named.conf", fmt.Sprintf(namedConfig, dir, port)))
	cmd.Stderr, cmd.SysProcAttr = &output, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	testutil.Must(t, cmd.Start())
	t.Cleanup(func() {
		cancel()
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(output.String()[max(0, output.Len()-1500):])
		}
	})
	testutil.Must(t, testutil.Poll(20*time.Millisecond, time.Minute, func() error {
		records, err := lookup(port, "n1.example.test.", dns.TypeA)
		if err == nil && len(records) == 0 {
			err = io.EOF
		}
		return err
	}))
	return port
}

func lookup(port int, name string, typ uint16) ([]dns.RR, error) {
	reply, _, err := (&dns.Client{Net: "tcp"}).Exchange(new(dns.Msg).SetQuestion(name, typ),
		fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return nil, err
	}
	return reply.Answer, nil
}

// pebble is Let's Encrypt's test certificate authority.
type pebble struct {
	*httptest.Server
	store *db.MemoryStore
	roots *x509.CertPool
	// bundle is a file with the certificate of the server.
	bundle string
}

func startPebble(t *testing.T, dnsPort, httpPort int, requireEAB bool) pebble {
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_AUTHZREUSE", "0")
	logger, p := log.New(io.Discard, "", 0), pebble{store: db.NewMemoryStore(), roots: x509.NewCertPool()}
	issuer := ca.New(logger, p.store, "", "ecdsa", 0, 1, map[string]ca.Profile{"default": {}})
	validator := va.New(logger, httpPort, 0, true, fmt.Sprint("127.0.0.1:", dnsPort), p.store)
	front := wfe.New(logger, p.store, validator, issuer, []string{"pebble.test"}, true, requireEAB, 1, 1)
	p.Server = httptest.NewUnstartedServer(front.Handler())
	p.Config.ErrorLog = logger
	p.StartTLS()
	t.Cleanup(p.Close)
	p.roots.AddCert(issuer.GetRootCert(0).Cert)
	p.bundle = writeFile(t, t.TempDir(), "ca.pem",
		string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: p.Certificate().Raw})))
	return p
}
