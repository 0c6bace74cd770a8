package provision_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestNewVMDisksDefaultToQCOW2(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	image := filepath.Join(t.TempDir(), "image")
	testutil.Must(t, os.WriteFile(image, make([]byte, 1<<20), 0o600))
	for name, c := range map[string]struct {
		storage, disk string
		want          storage.Format
	}{
		"default":       {"", "nas:1", storage.QCOW2},
		"import":        {"", "nas:0,import-from=" + image, storage.QCOW2},
		"raw disk":      {"", "nas:1,format=raw", storage.Raw},
		"raw storage":   {"\tformat raw\n", "nas:1", storage.Raw},
		"qcow2 storage": {"\tformat qcow2\n", "nas:1", storage.QCOW2},
	} {
		t.Run(name, func(t *testing.T) {
			n := agenttest.NewNode(t)
			n.Storage("nas", c.storage)
			testutil.Must(t, n.Create(100, "scsi0", c.disk, "tpmstate0", "nas:1", "ide2", "nas:cloudinit"))
			testutil.Must(t, n.Set("", "", "scsi1", "nas:1"))
			d := testutil.Value(n.Member.Storages.Driver("nas"))(t).(storage.Snapshotter)
			for _, key := range []string{"scsi0", "scsi1", "tpmstate0"} {
				volume, _, _ := strings.Cut(n.GuestConfig(100)[key], ",")
				if key != "tpmstate0" && !strings.HasSuffix(volume, "."+string(c.want)) {
					t.Errorf("%s is %s, want the format %s", key, volume, c.want)
				}
				if c.want == storage.QCOW2 {
					testutil.Must(t, d.Snapshot(t.Context(), volume, "first"))
				}
			}
		})
	}
}
