//go:build room

package labtest

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/study/journal"
)

// What Ceph needs of the comparison has tests of its own.
func TestStoragesAreComparedInARoomOfTheirOwn(t *testing.T) {
	sauh, err := binary("SAUH_BIN", "sauh")
	if err != nil {
		t.Fatal(err)
	}
	out := t.TempDir()
	cmd := exec.CommandContext(t.Context(), sauh, "bench", "storage", "--only", "local,zfs,nfs", "--output", "json", "--out", out,
		"--name", fmt.Sprintf("%s%d-compare", roomPrefix, os.Getpid()))
	cmd.Stderr = t.Output()
	text, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	var c journal.Comparison
	if err := json.Unmarshal(text, &c); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	if len(c.Storages) != 3 {
		t.Fatalf("%d storages", len(c.Storages))
	}
	for _, s := range c.Storages {
		for _, key := range []string{"sync_write_ms", "random_read_ms", "write_mib_per_s", "read_mib_per_s", "move_gap_ms", "move_s"} {
			if s.Figures[key] <= 0 {
				t.Errorf("%s: %s is %v", s.Name, key, s.Figures[key])
			}
		}
	}
	local, zfs, nfs := c.Storages[0].Figures, c.Storages[1].Figures, c.Storages[2].Figures
	for _, key := range []string{"snapshot_s", "clone_s", "failover_s"} {
		if zfs[key] <= 0 || nfs[key] <= 0 {
			t.Errorf("%s is %v on ZFS and %v on NFS", key, zfs[key], nfs[key])
		}
	}
	if lost, measured := nfs["lost"]; lost != 0 || !measured {
		t.Errorf("NFS: %v acknowledged records were lost (measured: %v)", lost, measured)
	}
	if lost, measured := zfs["lost"]; lost == 0 || !measured {
		t.Errorf("ZFS: %v acknowledged records were lost with the node, and there were some since the last copy (measured: %v)", lost, measured)
	}
	if local["network_mib"] > 16 || nfs["network_mib"] < 64 || local["memory_mib"] != 0 || nfs["memory_mib"] == 0 {
		t.Errorf("64 MiB were written and read, which cost %v on a local disk and %v over NFS", local, nfs)
	}
	if _, err := os.Stat(filepath.Join(out, "report.html")); err != nil {
		t.Error(err)
	}
}
