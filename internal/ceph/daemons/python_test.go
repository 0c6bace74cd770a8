package daemons

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestAManagerLoadsBcryptOnlyWhenItIsUsed(t *testing.T) {
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("needs Python: ", err)
	}
	k, _ := newSupervisor(t, "mgr.n1")
	k.Ensure(t.Context())
	installed := t.TempDir()
	if err := os.WriteFile(filepath.Join(installed, "bcrypt.py"), []byte("print('loaded')\nsalt = 7\n"),
		0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PYTHONPATH", Daemon{"mgr", "n1"}.pythonPath(k.lib)+":"+installed)
	const script = "import bcrypt; print('imported'); print(bcrypt.salt, bcrypt.salt)"
	out, err := exec.CommandContext(t.Context(), "python3", "-c", script).CombinedOutput()
	if err != nil || string(out) != "imported\nloaded\n7 7\n" {
		t.Errorf("got %q, %v", out, err)
	}
}
