package provision_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const broughtAlong = `#the shop
agent: 1
memory: 512
name: web
parent: before
scsi0: nas:200/vm-200-disk-0.raw,size=1M
scsi9: nas:200/vm-200-cloudinit.raw,media=cdrom
startup: order=1

[before]
#as it was
memory: 256
scsi0: nas:200/vm-200-disk-0.raw,size=1M
snaptime: 1700000000
`

func TestAGuestIsImportedWithItsFileAsItIs(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	dir := n.Storage("nas", "\tshared 1")
	imports := n.Member.Backend.Import
	problems := func(id model.VMID, file string) string {
		t.Helper()
		check, err := imports.CheckImport(t.Context(), id, []byte(file))
		testutil.Must(t, err)
		return strings.Join(check.Problems, "\n")
	}
	const absent = "scsi0: volume nas:200/vm-200-disk-0.raw does not exist"
	if got := problems(200, broughtAlong); got != absent {
		t.Errorf("without its disk: %s", got)
	}
	testutil.WantError(t, imports.ImportGuest(t.Context(), 200, []byte(broughtAlong)), model.ErrInvalid, "cannot import guest 200: "+absent)
	testutil.Must(t, os.MkdirAll(filepath.Join(dir, "images/200"), 0o755))
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "images/200/vm-200-disk-0.raw"), make([]byte, 1<<20), 0o600))
	testutil.Must(t, imports.ImportGuest(t.Context(), 200, []byte(broughtAlong)))
	n.Sync()
	if diff := cmp.Diff(broughtAlong, n.Get(model.GuestConfigKey("n1", 200))); diff != "" {
		t.Errorf("the file has changed: %s", diff)
	}

	for file, want := range map[string]string{
		"memory: much\n":                     `memory`,
		"scsi0: ceph:vm-201-disk-0\n":        "scsi0: storage 'ceph' does not exist",
		"scsi0: nas:200/vm-200-disk-0.raw\n": "scsi0: volume nas:200/vm-200-disk-0.raw is also in use as scsi0 of guest 200 on n1",
		"name: a\n\n[before]\n" + strings.Repeat("#"+strings.Repeat("x", 1022)+"\n", state.MaxGuestBytes>>10): "over the limit of 128 KiB",
		"lock: rollback\nparent: before\n\n[before]\nmemory: 256\n":                                           "does not identify the snapshot; repeat the rollback or run `qm unlock 201` on the source first",
		"net0: virtio=BC:24:11:00:00:01,bridge=vmbr77\n":                                                      "net0: bridge 'vmbr77' does not exist on node n1",
	} {
		if got := problems(201, file); !strings.Contains(got, want) {
			t.Errorf("%q: %s", file, got)
		}
	}
	if got := problems(200, "name: again\n"); got != "guest 200 already exists on node n1" {
		t.Errorf("a number that is taken: %s", got)
	}
}
