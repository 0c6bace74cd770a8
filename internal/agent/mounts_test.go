package agent_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/testutil"
)

func TestProxmoxVEsDirectoryIsMountedByDefaultUnlessItIsInUse(t *testing.T) {
	if _, err := os.Stat("/usr/bin/pmxcfs"); err == nil {
		t.Skip("Proxmox VE is installed")
	}
	a, own, pve := agenttest.NewAgentAt(t), t.TempDir(), t.TempDir()
	want := func(dirs ...string) {
		t.Helper()
		if got := a.Mounts(); !slices.Equal(got, dirs) {
			t.Errorf("got %q, want %q", got, dirs)
		}
	}
	a.Opts.Paths.Files = own
	want(own)
	a.Opts.Paths.PVEFiles = pve
	want(own, pve)
	a.Cfg.Mounts = []string{}
	want()
	a.Cfg.Mounts = nil
	testutil.Must(t, os.WriteFile(filepath.Join(pve, "storage.cfg"), nil, 0o600))
	want(own)
}
