//go:build lab

package labtest

import (
	"cmp"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/crypto/ssh"

	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/osimage"
)

const (
	launchTemplate = "nas:vztmpl/debian.tar.zst"
	// launchTimeout allows for the first boot of an emulated VM.
	launchTimeout = 20 * time.Minute
)

// launcher is a user who runs `sudo sauh lab exec NODE -- sauh launch`, with a key in their home on the host.
type launcher struct {
	r    *testLab
	home string
	key  ssh.Signer
}

// Launcher gives the lab a private network and launchTemplate.
func (r *testLab) Launcher(template string) launcher {
	t := r.t
	t.Helper()
	r.Must("n1", "storage set nas --content images,rootdir,vztmpl,import")
	r.Must("n1", "net create private")
	cache := filepath.Join(r.NAS(), "template", "cache")
	testutil.Must(t, os.MkdirAll(cache, 0o755))
	testutil.Must(t, image.Copy(filepath.Join(cache, "debian"+osimage.TemplateExtension), template))
	_, private, err := ed25519.GenerateKey(nil)
	testutil.Must(t, err)
	l := launcher{r: r, key: testutil.Value(ssh.NewSignerFromKey(private))(t)}
	l.home = testutil.Value(os.MkdirTemp("/var/tmp", "sauh-home"))(t) // a node has its own /tmp
	t.Cleanup(func() { os.RemoveAll(l.home) })
	testutil.Must(t, os.Mkdir(filepath.Join(l.home, ".ssh"), 0o700))
	public := ssh.MarshalAuthorizedKey(l.key.PublicKey())
	testutil.Must(t, os.WriteFile(filepath.Join(l.home, ".ssh", "id_ed25519.pub"), public, 0o644))
	return l
}

// launchedGuest is what `sauh launch` has printed.
type launchedGuest struct {
	launcher
	id, node, user, host, port, password string
}

var (
	launchResult = regexp.MustCompile(
		`(?s)is guest (\d+) on node (\S+)\n.*log in with: ssh (?:-p (\d+) )?(\S+)@(\S+)\n$`,
	)
	launchPassword = regexp.MustCompile(`\(shown only now\): (\S+)`)
)

// Launch runs a command line of `sauh launch` that must end with an SSH command.
func (l launcher) Launch(node, line string) launchedGuest {
	t := l.r.t
	t.Helper()
	cmd := l.r.Exec(l.r.ctx(launchTimeout), node, strings.Fields(line)...)
	cmd.Env = append(os.Environ(), "HOME=/nonexistent", "SSH_AUTH_SOCK=", "SUDO_USER=ann", "SUDO_HOME="+l.home)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	m := launchResult.FindStringSubmatch(string(out))
	if err != nil || m == nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	g := launchedGuest{launcher: l, id: m[1], node: m[2], port: cmp.Or(m[3], "22"), user: m[4], host: m[5]}
	if m := launchPassword.FindStringSubmatch(string(out)); m != nil {
		g.password = m[1]
	}
	return g
}

// Run logs in as the launch's output describes, with the password if there is one, and runs a command.
func (g launchedGuest) Run(command string) (string, error) {
	conn, err := g.r.dial(g.r.ctx(attemptTimeout), "tcp", net.JoinHostPort(g.host, g.port))
	if err != nil {
		return "", err
	}
	defer conn.Close()
	auth := ssh.PublicKeys(g.key)
	if g.password != "" {
		auth = ssh.Password(g.password)
	}
	config := &ssh.ClientConfig{
		User: g.user, Auth: []ssh.AuthMethod{auth}, HostKeyCallback: ssh.InsecureIgnoreHostKey(),
	}
	deadline := conn.SetDeadline(time.Now().Add(waitTimeout))
	c, channels, requests, err := ssh.NewClientConn(conn, g.host, config)
	if err = errors.Join(deadline, err); err != nil {
		return "", fmt.Errorf("log in to guest %s: %w", g.id, err)
	}
	session, err := ssh.NewClient(c, channels, requests).NewSession()
	if err != nil {
		return "", err
	}
	out, err := session.CombinedOutput(command)
	return strings.TrimSpace(string(out)), err
}
