// Package apttest publishes APT repositories with the script of `make repo`, and a key that lasts for one test.
package apttest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// Signer names the key.
const Signer = "publisher@example.test"

// Publisher has a GnuPG keyring with a new secret key.
type Publisher struct {
	t testing.TB
	// Env is the environment variable that selects the keyring.
	Env string
}

// NewPublisher skips the test if GnuPG or APT is missing.
func NewPublisher(t testing.TB) Publisher {
	t.Helper()
	for _, program := range []string{"gpg", "gpg-agent", "apt-get"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed: run `sudo make test`", program)
		}
	}
	home := testutil.Value(os.MkdirTemp("", "gpg"))(t) // the test's directory is too long for a socket's path
	p := Publisher{t, "GNUPGHOME=" + home}
	t.Cleanup(func() {
		p.Run("gpgconf", "--kill", "gpg-agent")
		_ = os.RemoveAll(home)
	})
	p.Run("gpg", "--batch", "--passphrase=", "--quick-generate-key", Signer, "ed25519", "sign", "never")
	return p
}

// Run runs a program with the keyring, and returns its standard output.
func (p Publisher) Run(argv ...string) string {
	p.t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(argv[0], argv[1:]...) //nolint:noctx // it also runs after the test's context has ended
	cmd.Env, cmd.Stderr = append(os.Environ(), p.Env), &stderr
	out, err := cmd.Output()
	if err != nil {
		p.t.Fatalf("%q: %v\n%s", argv, err, &stderr)
	}
	return string(out)
}

// Publish adds packages to the repository in dir. Its public key is then sauh.asc there.
func (p Publisher) Publish(dir string, packages ...string) {
	p.t.Helper()
	const script = "packaging/repo.sh"
	for top := testutil.Value(os.Getwd())(p.t); top != "/"; top = filepath.Dir(top) {
		if _, err := os.Stat(filepath.Join(top, script)); err == nil {
			p.Run(append([]string{filepath.Join(top, script), Signer, "1", dir}, packages...)...)
			return
		}
	}
	p.t.Fatalf("no directory above the test has %s", script)
}
