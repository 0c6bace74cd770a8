package repotest

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

const sshd = "/usr/sbin/sshd"

// sshdConfig allows only SFTP, and only with the test's key.
const sshdConfig = `HostKey %[1]s/host
AuthorizedKeysFile %[1]s/authorized
StrictModes no
AuthenticationMethods publickey
PermitRootLogin prohibit-password
UsePAM %[2]s
DisableForwarding yes
Subsystem sftp internal-sftp
ForceCommand internal-sftp
`

// NewKey returns a private key in PEM format, and its public key.
func NewKey(t testing.TB) (private, public string) {
	t.Helper()
	pub, key, err := ed25519.GenerateKey(nil)
	testutil.Must(t, err)
	private = string(pem.EncodeToMemory(testutil.Value(ssh.MarshalPrivateKey(key, ""))(t)))
	return private, strings.TrimSpace(string(ssh.MarshalAuthorizedKey(testutil.Value(ssh.NewPublicKey(pub))(t))))
}

// StartSFTP serves the directory "repository" in o.Dir to the current user. Like inetd, it starts OpenSSH's server for
// each connection.
func StartSFTP(t testing.TB, o Options) *Server {
	t.Helper()
	if _, err := os.Stat(sshd); err != nil {
		t.Skip("OpenSSH's server is not installed: run `sudo make test`")
	}
	if os.Geteuid() == 0 {
		testutil.Must(t, os.MkdirAll("/run/sshd", 0o755)) // for privilege separation
	}
	name := testutil.Value(user.Current())(t).Username
	pam := "no"
	if shadow, _ := os.ReadFile("/etc/shadow"); strings.Contains("\n"+string(shadow), "\n"+name+":!") {
		pam = "yes" // without it, sshd refuses a user whose password is locked
	}
	dir := t.TempDir()
	hostKey, hostPublic := NewKey(t)
	userKey, userPublic := NewKey(t)
	for file, data := range map[string]string{
		"host": hostKey, "authorized": userPublic + "\n", "config": fmt.Sprintf(sshdConfig, dir, pam),
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(dir, file), []byte(data), 0o600))
	}
	s := &Server{Repository: backup.Repository{Password: Password, Cache: t.TempDir(), SFTP: &backup.SFTP{
		Host: o.host(), User: name, PrivateKey: userKey, HostKey: hostPublic,
		Path: filepath.Join(cmp.Or(o.Dir, t.TempDir()), "repository"),
	}}}
	var (
		stop    context.CancelFunc
		running sync.WaitGroup
	)
	s.Start = func() {
		at := s.Repository.SFTP
		listener := listen(t, net.JoinHostPort(at.Host, fmt.Sprint(at.Port)))
		at.Port = listener.Addr().(*net.TCPAddr).Port
		var ctx context.Context
		ctx, stop = context.WithCancel(context.Background())
		running.Go(func() {
			<-ctx.Done()
			_ = listener.Close()
		})
		running.Go(func() {
			for conn, err := listener.AcceptTCP(); err == nil; conn, err = listener.AcceptTCP() {
				running.Go(func() { serveSSH(ctx, t, conn, dir) })
			}
		})
	}
	s.Kill = func() {
		stop()
		running.Wait()
	}
	s.Start()
	t.Cleanup(func() {
		s.Kill()
		if log, _ := os.ReadFile(filepath.Join(dir, "log")); t.Failed() {
			t.Logf("sshd:\n%s", log)
		}
	})
	return s
}

func serveSSH(ctx context.Context, t testing.TB, conn *net.TCPConn, dir string) {
	defer func() { _ = conn.Close() }()
	socket, err := conn.File()
	if err != nil {
		t.Error(err)
		return
	}
	defer socket.Close()
	cmd := exec.CommandContext(ctx, sshd, "-i", "-f", filepath.Join(dir, "config"), "-E", filepath.Join(dir, "log"))
	cmd.Stdin, cmd.Stdout = socket, socket
	_ = cmd.Run() // the log has the reason
	// The server's children exit when the connection does.
	_, _ = conn.CloseWrite(), conn.CloseRead()
}
