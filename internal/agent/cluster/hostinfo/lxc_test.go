package hostinfo

import (
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

func TestLXCIsFoundWhenItIsInstalledLater(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	var v lxcVersion
	if got := v.get(); got != "" {
		t.Errorf("without LXC: got %q", got)
	}
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "lxc-start"), []byte("#!/bin/sh\necho 5.0.2\n"), 0o755))
	if got := v.get(); got != "5.0.2" {
		t.Errorf("got %q", got)
	}
}
