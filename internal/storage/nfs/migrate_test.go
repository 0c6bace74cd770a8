package nfs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs"
	"sauh.dev/sauh/internal/storage/nfs3/nfs3test"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestAMigrationKeepsTheClustersThatTheSourceAppends(t *testing.T) {
	for name, tt := range map[string]struct {
		disk   qemu.Disk
		linked bool
	}{
		"image":            {disk: qemu.Disk{ID: "virtio0"}},
		"linked clone":     {disk: qemu.Disk{ID: "virtio0"}, linked: true},
		"below a raw node": {disk: qemu.Disk{ID: "virtio0", Bytes: 2 << 20}, linked: true}, // like an EFI disk
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			d := testutil.Value(nfs.NewDirect(nfs.Config{
				Name: "store", Server: nfs3test.Server, Export: nfs3test.Export(t),
			}))(t)
			v := testutil.Value(d.Allocate(ctx, storage.Allocation{VMID: 100, Format: storage.QCOW2, Size: 4 << 20}))(t)
			guest(t, d, v.ID, "write -P 7 0 64k")
			if tt.linked {
				base := testutil.Value(d.MakeBase(ctx, v.ID))(t)
				v = testutil.Value(d.Clone(ctx, base.ID, storage.Allocation{VMID: 101}))(t)
			}
			disk := tt.disk
			image, err := d.Attach(ctx, v.ID)
			testutil.Must(t, err)
			disk.Volume, disk.Path, disk.Format, disk.WError, disk.RError = v.ID, image.Path, image.Format, "stop",
				"stop"

			source := startQEMU(t, disk, false)
			testutil.Must(t, source.Continue(ctx))
			disk.StaleLength = disk.GrowsOnNFS()
			target := startQEMU(t, disk, true)
			write(t, source, disk, "-P 8 512k 256k")
			migrate(t, source, target)

			if target.Execute(ctx, "cont", nil, nil) == nil {
				t.Error("QEMU resumed the guest with the file's old length")
			}
			testutil.Must(t, errors.Join(target.RefreshImages(ctx), target.RefreshImages(ctx), target.Continue(ctx)))
			if target.Spec().Disks[0].StaleLength {
				t.Error("the process record still has the stale node")
			}
			length := func(p *qemu.Process) int64 { return testutil.Value(block.Of(p).Size(ctx, "file-virtio0"))(t) }
			if length(target) != length(source) {
				t.Errorf("the target sees %d bytes of the file, and the source %d", length(target), length(source))
			}
			write(t, target, disk, "-P 9 1M 256k")
			testutil.Must(t, errors.Join(source.Quit(ctx), target.Quit(ctx)))
			for _, read := range []string{"-P 7 0 64k", "-P 8 512k 256k", "-P 9 1M 256k"} {
				guest(t, d, v.ID, "read "+read)
			}
		})
	}
}

func startQEMU(t *testing.T, disk qemu.Disk, incoming bool) *qemu.Process {
	t.Helper()
	testutil.NeedQEMU(t)
	root, err := sys.Cgroup2Root()
	if err != nil {
		t.Skipf("needs cgroup v2: %v", err)
	}
	dir := testutil.Value(os.MkdirTemp("", "sauh-nfs-"))(t) // t.TempDir is too long for a socket's path
	group := sys.Cgroup(filepath.Join(root, filepath.Base(dir)))
	if err := group.Create(); err != nil {
		t.Skipf("needs to create cgroups: %v", err)
	}
	t.Cleanup(func() {
		testutil.Must(t,
			errors.Join(group.Kill(), group.WaitEmpty(context.Background()), group.Remove(), os.RemoveAll(dir)))
	})
	p := testutil.Value(qemu.Start(t.Context(), qemu.Spec{
		VMID: 100, Name: "nfs", RunDir: dir, User: 12345, Accel: qemu.TCG, Machine: "pc", CPU: "qemu64", Sockets: 1,
		Cores:     1,
		MemoryMiB: 32, Paused: true, Incoming: incoming, Disks: []qemu.Disk{disk},
	}, string(group)))(t)
	t.Cleanup(func() { p.Close() })
	return p
}

func write(t *testing.T, p *qemu.Process, disk qemu.Disk, what string) {
	t.Helper()
	var out string
	line := "qemu-io -d " + disk.Backend() + ` "write -q ` + what + `"`
	testutil.Must(t, p.Execute(t.Context(), "human-monitor-command", map[string]string{"command-line": line}, &out))
	if strings.TrimSpace(out) != "" {
		t.Fatalf("%s: %s", line, out)
	}
}

func migrate(t *testing.T, source, target *qemu.Process) {
	t.Helper()
	ctx, uri := t.Context(), map[string]string{"uri": "tcp:127.0.0.1:4444"} // in the tests' own network namespace
	late := map[string]any{"capabilities": []any{map[string]any{"capability": "late-block-activate", "state": true}}}
	testutil.Must(t, target.Execute(ctx, "migrate-set-capabilities", late, nil))
	testutil.Must(t, target.Execute(ctx, "migrate-incoming", uri, nil))
	testutil.Must(t, source.Execute(ctx, "migrate", uri, nil))
	testutil.Eventually(t, "the memory has arrived", func() bool {
		return testutil.Value(source.Status(ctx))(t).Status == "postmigrate" &&
			testutil.Value(target.Status(ctx))(t).Status == "paused"
	})
}
