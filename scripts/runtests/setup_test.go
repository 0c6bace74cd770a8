package main

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// wantSetupFailure runs setup.sh with an empty cache and fake programs, and without any program that could install
// Node.js in another way. It must fail with want, and must not install tool.
func wantSetupFailure(t *testing.T, command, tool, want string, fakes map[string]string, env ...string) {
	t.Helper()
	bin, cache := t.TempDir(), t.TempDir()
	for program := range strings.FieldsSeq(
		"dirname sed sort head mkdir chmod touch flock rm mv grep id curl xz tar sha256sum readlink basename ls",
	) {
		path, err := exec.LookPath(program)
		if err != nil {
			t.Skip("needs " + program)
		}
		testutil.Must(t, os.Symlink(path, filepath.Join(bin, program)))
	}
	for name, script := range fakes {
		testutil.Must(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script), 0o755))
	}
	cmd := exec.CommandContext(t.Context(), "../setup.sh", command)
	cmd.Env = append(env, "PATH="+bin, "SAUH_CACHE="+cache)
	out, err := cmd.CombinedOutput()
	if _, absent := os.Stat(filepath.Join(cache, tool)); err == nil || absent == nil ||
		!strings.Contains(string(out), want) {
		t.Errorf("got %v, installed: %v; want a failure with %q:\n%s", err, absent == nil, want, out)
	}
}

func TestSetupRefusesANodeJSWithAnotherChecksum(t *testing.T) {
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Write([]byte("other"))
	}))
	defer mirror.Close()
	wantSetupFailure(t, "web", "node", "does not have the SHA-256", map[string]string{"node": "exit 1"},
		"NODEJS_ORG_MIRROR="+mirror.URL)
}

func TestSetupRefusesAGoWithAnotherChecksum(t *testing.T) {
	if _, err := os.Stat("/etc/ssl/certs/ca-certificates.crt"); err != nil {
		t.Skip("needs ca-certificates")
	}
	const oldGo = `[ "$2" = GOROOT ] || { echo go1.21.0; exit; }
		sums=$GOMODCACHE/cache/download/golang.org/toolchain/@v
		mkdir -p $sums $GOMODCACHE/root; echo h1:other >$sums/v.ziphash; echo $GOMODCACHE/root`
	wantSetupFailure(t, "go", "go", "does not have the checksum", map[string]string{"go": oldGo})
}

func TestSetupReplacesANodeJSThatIsTooOld(t *testing.T) {
	mirror := httptest.NewServer(http.NotFoundHandler())
	defer mirror.Close()
	wantSetupFailure(t, "web", "node", "install Node.js 26",
		map[string]string{"node": "echo v24.21.0", "npm": "exit 1"},
		"NODEJS_ORG_MIRROR="+mirror.URL)
}

func TestSetupLeavesADirectoryOfTheUserAlone(t *testing.T) {
	home := t.TempDir()
	testutil.Must(t, os.Mkdir(filepath.Join(home, "go"), 0o755))
	cmd := exec.CommandContext(t.Context(), "../setup.sh", "go")
	cmd.Env = append(os.Environ(), "SAUH_CACHE="+home)
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "has other files") {
		t.Errorf("got %v, want a refusal:\n%s", err, out)
	}
}
