package lvm

import (
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestASilentRemovalInAHealthyGroupIsNoStall(t *testing.T) {
	bin := t.TempDir()
	advanced := filepath.Join(bin, "advanced")
	for name, script := range map[string]string{
		"vgs": "echo 0",
		"lvremove": "sleep 2; rm -f " + advanced + // the start of a program can count as its I/O
			"; for i in $(seq 10); do [ -e " + advanced + " ] && exit; sleep 2; done; exit 1",
	} {
		testutil.Must(t, os.WriteFile(filepath.Join(bin, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	ctx := storage.WithAdvances(t.Context(), func() { _ = os.WriteFile(advanced, nil, 0o600) })
	testutil.Must(t, (&Driver{cfg: Config{Name: "store", Group: "vms"}}).remove(ctx, "vm-100-disk-0"))
}
