// Package directorytest starts OpenLDAP and a Samba domain controller on loopback. Only tests import it.
package directorytest

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/go-ldap/ldap/v3"

	"sauh.dev/sauh/internal/testutil"
)

// The domain and credentials that both servers use.
const (
	Domain = "example.test"
	BaseDN = "dc=example,dc=test"
	// AdminPassword is that of [Server.Admin].
	AdminPassword = "Admin-passw0rd"
)

// Server is a running directory server.
type Server struct {
	Host string
	// Port has StartTLS, and TLSPort has LDAPS.
	Port, TLSPort string
	// CAFile has the server's certificate.
	CAFile string
	// Admin is the bind name of an account that may change everything.
	Admin string
	// Stop stops the server. It is also called when the test ends.
	Stop func()
}

// slapdConfig limits searches as a default installation does, except for the paged ones of cn=reader. Like some servers
// in use, it accepts a name with an empty password as an anonymous bind.
const slapdConfig = `include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
modulepath /usr/lib/ldap
moduleload back_mdb
moduleload ppolicy
allow bind_anon_dn
%[2]s
database mdb
directory %[1]s
dbnosync
suffix "` + BaseDN + `"
rootdn "cn=admin,` + BaseDN + `"
rootpw ` + AdminPassword + `
limits dn.exact="cn=reader,` + BaseDN + `" size=500 size.prtotal=unlimited
access to attrs=userPassword by anonymous auth by * none
access to * by * read
overlay ppolicy
`

// StartOpenLDAP starts a server whose directory has only its base entry.
func StartOpenLDAP(t testing.TB) *Server {
	t.Helper()
	return startOpenLDAP(t, true)
}

// StartOpenLDAPWithoutTLS is [StartOpenLDAP] for a server that has no certificate.
func StartOpenLDAPWithoutTLS(t testing.TB) *Server {
	t.Helper()
	return startOpenLDAP(t, false)
}

func startOpenLDAP(t testing.TB, withTLS bool) *Server {
	t.Helper()
	const slapd = "/usr/sbin/slapd"
	need(t, slapd)
	dir := t.TempDir()
	s := &Server{Host: "127.0.0.1", Admin: "cn=admin," + BaseDN}
	s.Port, s.TLSPort = freePorts(t)
	urls, certificate := "ldap://"+s.Host+":"+s.Port, ""
	if withTLS {
		s.certify(t, dir, "1")
		urls += " ldaps://" + s.Host + ":" + s.TLSPort
		certificate = "TLSCertificateFile " + s.CAFile + "\nTLSCertificateKeyFile " + filepath.Join(dir, "key.pem")
	}
	config := filepath.Join(dir, "slapd.conf")
	testutil.Must(t, os.WriteFile(config, fmt.Appendf(nil, slapdConfig, dir, certificate), 0o600))
	s.start(t, slapd, "-d", "0", "-f", config, "-h", urls)
	s.Add(t, "dn: "+BaseDN+"\nobjectClass: domain\ndc: example")
	return s
}

// StartSamba provisions a domain and starts only its LDAP server. That has fixed ports, so it gets an address of its
// own.
func StartSamba(t testing.TB) *Server {
	t.Helper()
	testutil.NeedRoot(t)
	need(t, "/usr/sbin/samba", "/usr/share/samba/setup/provision.ldif")
	dir := testutil.Value(os.MkdirTemp("", "samba"))(t) // the test's directory is too long for a socket's path
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	s := &Server{
		Host: fmt.Sprintf("127.38.%d.%d", os.Getpid()/250%250, 1+os.Getpid()%250), Port: "389", TLSPort: "636",
		Admin: "Administrator@" + Domain,
	}
	s.certify(t, dir, "-5") // Samba's own certificates often have a negative serial number
	args := []string{
		"domain", "provision", "--targetdir", dir, "--realm", strings.ToUpper(Domain), "--domain", "EXAMPLE",
		"--host-name", "dc", "--host-ip", s.Host, "--dns-backend", "NONE", "--adminpass", AdminPassword,
	}
	for _, option := range []string{
		"interfaces=" + s.Host + "/8", "bind interfaces only=yes", "server services=ldap", "pid directory=" + dir,
		"ncalrpc dir=" + dir + "/ncalrpc", "log file=" + dir + "/log", "tls cafile=",
		"tls certfile=" + dir + "/cert.pem",
		"tls keyfile=" + dir + "/key.pem", "vfs objects=dfs_samba4 acl_xattr xattr_tdb",
	} {
		args = append(args, "--option", option)
	}
	run(t, "samba-tool", args...)
	s.start(t, "/usr/sbin/samba", "--foreground", "--debug-stdout", "--no-process-group", "--model", "single",
		"--configfile", dir+"/etc/smb.conf")
	return s
}

func need(t testing.TB, files ...string) {
	t.Helper()
	for _, file := range files {
		if _, err := os.Stat(file); err != nil {
			t.Skipf("%s is not installed: run `sudo make test`", file)
		}
	}
}

func freePorts(t testing.TB) (a, b string) {
	port := func() (string, net.Listener) {
		l := testutil.Value(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))(t)
		return strconv.Itoa(l.Addr().(*net.TCPAddr).Port), l
	}
	a, first := port()
	defer first.Close()
	b, second := port()
	defer second.Close()
	return a, b
}

func run(t testing.TB, program string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", program, err, out)
	}
}

func (s *Server) certify(t testing.TB, dir, serial string) {
	s.CAFile = filepath.Join(dir, "cert.pem")
	run(t, "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=directory", "-set_serial", serial,
		"-addext", "subjectAltName=IP:"+s.Host, "-keyout", filepath.Join(dir, "key.pem"), "-out", s.CAFile)
}

func (s *Server) start(t testing.TB, program string, args ...string) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var log strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	testutil.Must(t, cmd.Start())
	s.Stop = sync.OnceFunc(func() {
		cancel()
		_ = cmd.Wait() // it was killed
	})
	t.Cleanup(func() {
		if s.Stop(); t.Failed() {
			t.Logf("%s:\n%s", program, log.String())
		}
	})
	testutil.Must(t, testutil.Poll(50*time.Millisecond, 2*time.Minute, func() error {
		return s.asAdmin(func(*ldap.Conn) error { return nil })
	}))
}

func (s *Server) asAdmin(f func(*ldap.Conn) error) error {
	address := "ldaps://" + s.Host + ":" + s.TLSPort
	if s.CAFile == "" {
		address = "ldap://" + s.Host + ":" + s.Port
	}
	conn, err := ldap.DialURL(address, ldap.DialWithTLSConfig(&tls.Config{InsecureSkipVerify: true}))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := conn.Bind(s.Admin, AdminPassword); err != nil {
		return err
	}
	return f(conn)
}

// Add creates entries. Each has lines of the form "attribute: value", the first of which is "dn: NAME".
func (s *Server) Add(t testing.TB, entries ...string) {
	t.Helper()
	testutil.Must(t, s.asAdmin(func(conn *ldap.Conn) error {
		for _, entry := range entries {
			first, rest, _ := strings.Cut(entry, "\n")
			request, values := ldap.NewAddRequest(strings.TrimPrefix(first, "dn: "), nil), map[string][]string{}
			for line := range strings.SplitSeq(rest, "\n") {
				name, value, _ := strings.Cut(line, ": ")
				values[name] = append(values[name], value)
			}
			for name, list := range values {
				request.Attribute(name, list)
			}
			if err := conn.Add(request); err != nil {
				return fmt.Errorf("add %s: %w", request.DN, err)
			}
		}
		return nil
	}))
}

// Replace sets the values of an entry's attribute. Without values, it removes the attribute.
func (s *Server) Replace(t testing.TB, dn, attribute string, values ...string) {
	t.Helper()
	request := ldap.NewModifyRequest(dn, nil)
	request.Replace(attribute, values)
	testutil.Must(t, s.asAdmin(func(conn *ldap.Conn) error { return conn.Modify(request) }))
}

// Delete removes an entry.
func (s *Server) Delete(t testing.TB, dn string) {
	t.Helper()
	testutil.Must(t, s.asAdmin(func(conn *ldap.Conn) error { return conn.Del(ldap.NewDelRequest(dn, nil)) }))
}
