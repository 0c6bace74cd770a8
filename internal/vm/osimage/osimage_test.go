package osimage

import (
	"context"
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestTheImageUsesTheMachinesMirrors(t *testing.T) {
	for what, c := range map[string]struct {
		targets string
		want    []string
	}{
		"all archives": {
			"Debian Backports|bookworm-backports|http://other.test/debian/\n" +
				"Debian|bookworm|http://mirror.test/debian/\nDebian|bookworm|http://second.test/debian/\n" +
				"Debian|bookworm-updates|http://mirror.test/debian/\n" +
				"Debian-Security|bookworm-security|https://mirror.test/security/\n",
			[]string{
				"deb http://mirror.test/debian trixie main", "deb http://mirror.test/debian trixie-updates main",
				"deb https://mirror.test/security trixie-security main",
			},
		},
		"only security": {"Debian-Security|bookworm-security|http://mirror.test/security/\n", nil},
		"local":         {"Debian|bookworm|mirror+file:/etc/apt/mirrors/debian.list/\n", nil},
		"password":      {"Debian|bookworm|http://user:secret@mirror.test/debian/\n", nil},
		"no Debian":     {"", nil},
	} {
		if diff := cmp.Diff(c.want, sourcesFor(c.targets, "trixie")); diff != "" {
			t.Errorf("%s (-want +got):\n%s", what, diff)
		}
	}
}

func TestAnUnknownReleaseIsRefused(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "cache")
	_, err := Debian(t.Context(), Options{Release: "11", CacheDir: dir})
	if !errors.Is(err, model.ErrInvalid) || !strings.Contains(err.Error(), "use 12 or 13") {
		t.Errorf("got %v", err)
	}
	if _, err := os.Stat(dir); err == nil {
		t.Error("the cache directory was created")
	}
}

func TestBuildWaitsForOtherBuildAndRemovesLeftovers(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "build")
	testutil.Must(t, os.MkdirAll(filepath.Join(dir, "root"), 0o755))
	release := testutil.Value(lockBuildDir(t.Context(), dir))(t)
	if left := testutil.Value(os.ReadDir(dir))(t); len(left) > 0 {
		t.Errorf("the directory still has %v", left)
	}
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := lockBuildDir(cancelled, dir); !errors.Is(err, context.Canceled) {
		t.Errorf("second build: got %v, want it to wait", err)
	}
	release()
	if _, err := os.Stat(dir); err == nil {
		t.Error("the directory remains")
	}
}

func TestTheProxyIsOnlyInTheEnvironmentOfMmdebstrap(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\necho \"$http_proxy $https_proxy\" >\"$0.env\"\nexit 1\n"
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "unshare"), []byte(script), 0o755))
	t.Setenv("PATH", dir)
	const proxy = "http://ann:secret@proxy.invalid:3128"
	root := filepath.Join(dir, "root")
	err := recipe{}.install(t.Context(), root, "", "trixie", nil, nil, testutil.Value(url.Parse(proxy))(t))
	if err == nil || strings.Contains(err.Error()+os.Getenv("http_proxy"), "secret") {
		t.Errorf("the proxy is in the arguments or in this process: %v", err)
	}
	if got, err := os.ReadFile(filepath.Join(dir, "unshare.env")); string(got) != proxy+" "+proxy+"\n" {
		t.Errorf("the proxies are %q: %v", got, err)
	}
}
