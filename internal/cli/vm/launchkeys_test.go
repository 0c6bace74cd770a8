package vm

import (
	"crypto/ed25519"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/crypto/ssh"
	"golang.org/x/crypto/ssh/agent"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/testutil"
)

func TestSSHAgentKeysTakePrecedenceOverAuthorizedKeys(t *testing.T) {
	testutil.NeedRoot(t)
	public, private, err := ed25519.GenerateKey(nil)
	testutil.Must(t, err)
	env := map[string]string{"HOME": t.TempDir()}
	sources := func() []string { return findKeys(t.Context(), func(name string) string { return env[name] }).sources }
	authorized := filepath.Join(env["HOME"], ".ssh", "authorized_keys")
	testutil.Must(t, os.Mkdir(filepath.Dir(authorized), 0o700))
	line := ssh.MarshalAuthorizedKey(testutil.Value(ssh.NewPublicKey(public))(t))
	testutil.Must(t, os.WriteFile(authorized, line, 0o600))
	if diff := cmp.Diff([]string{authorized}, sources()); diff != "" {
		t.Error(diff)
	}

	keyring := agent.NewKeyring()
	testutil.Must(t, keyring.Add(agent.AddedKey{PrivateKey: private}))
	t.Chdir(env["HOME"]) // the path of a socket must be short
	env["SSH_AUTH_SOCK"] = "agent"
	ln := testutil.Value(net.Listen("unix", "agent"))(t)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer ln.Close()
	wg.Go(func() {
		if conn, err := ln.Accept(); err == nil {
			defer conn.Close()
			_ = agent.ServeAgent(keyring, conn)
		}
	})
	if diff := cmp.Diff([]string{"the SSH agent"}, sources()); diff != "" {
		t.Error(diff)
	}
}

func TestTheHomeOfTheSudoUserIsLookedUp(t *testing.T) {
	want := testutil.Value(user.Lookup("daemon"))(t).HomeDir
	env := map[string]string{"SUDO_USER": "daemon"}
	if got := command.SudoHome(func(name string) string { return env[name] }); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
