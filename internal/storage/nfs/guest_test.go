package nfs_test

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs"
	"sauh.dev/sauh/internal/storage/nfs3/nfs3test"
	"sauh.dev/sauh/internal/vm/qemu"
)

// A guest's QEMU runs as its own user, which owns nothing on the server, and opens the image with package qemu's
// options.
func TestAGuestsQEMUWritesACloneAndReadsItsBase(t *testing.T) {
	export := nfs3test.Export(t)
	d, err := nfs.NewDirect(nfs.Config{Name: "store", Server: nfs3test.Server, Export: export})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.CheckWritable(t.Context()); err != nil {
		t.Fatal(err)
	}
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.QCOW2, Size: 4 << 20})
	if err != nil {
		t.Fatal(err)
	}
	guest(t, d, v.ID, "write -P 7 0 64k")
	base, err := d.MakeBase(t.Context(), v.ID)
	if err != nil {
		t.Fatal(err)
	}
	clone, err := d.Clone(t.Context(), base.ID, storage.Allocation{VMID: 101})
	if err != nil {
		t.Fatal(err)
	}
	guest(t, d, clone.ID, "read -P 7 0 64k")
	guest(t, d, clone.ID, "write -P 8 0 64k")
	guest(t, d, clone.ID, "read -P 8 0 64k")
}

func guest(t *testing.T, d storage.Driver, volid, command string) {
	t.Helper()
	attached, err := d.Attach(t.Context(), volid)
	if err != nil {
		t.Fatal(err)
	}
	image, err := json.Marshal(map[string]any{"driver": attached.Format, "file": qemu.ImageFile(attached.Path)})
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "qemu-io", "-c", command, "json:"+string(image))
	cmd.Dir = "/"
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err = sys.Confinement{Cgroup: t.TempDir(), User: 12345}.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}
	if err != nil || strings.Contains(out.String(), "failed") {
		t.Errorf("%s of %s: %v %s", command, image, err, out.String())
	}
}

func TestTheServersRefusalsAreExplained(t *testing.T) {
	d, err := nfs.NewDirect(nfs.Config{Name: "store", Server: nfs3test.Server, Export: nfs3test.ReadOnlyExport(t)})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.CheckWritable(t.Context()); err == nil || !strings.Contains(err.Error(), "export the path read-write") {
		t.Errorf("TryWriting: %v", err)
	}
	if _, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20}); err == nil ||
		!strings.Contains(err.Error(), "export the path read-write") {
		t.Errorf("Allocate: %v", err)
	}
}
