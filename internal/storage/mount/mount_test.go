package mount_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/moby/sys/mountinfo"

	"sauh.dev/sauh/internal/storage/mount"
)

type table []*mountinfo.Info

func (t *table) Mounts() ([]*mountinfo.Info, error) { return *t, nil }

func (t *table) Unmount(path string) error {
	top := mount.Topmost(*t, path)
	*t = slices.DeleteFunc(*t, func(m *mountinfo.Info) bool { return m == top })
	return nil
}

func TestRecordedMountsOfAnyTypeAreUnmountedUnlessKeptOrCovered(t *testing.T) {
	kernel := &table{
		{Mountpoint: "/mnt/smb", Source: "//server/share", FSType: "cifs"},
		{Mountpoint: "/mnt/nfs", Source: "server:/export/", FSType: "nfs4"},
		{Mountpoint: "/mnt/kept", Source: "server:/kept", FSType: "nfs4"},
		{Mountpoint: "/mnt/manual", Source: "server:/manual", FSType: "nfs4"},
		{Mountpoint: "/mnt/covered", Source: "server:/covered", FSType: "nfs4"},
		{Mountpoint: "/mnt/covered", Source: "/dev/sdb", FSType: "ext4"},
	}
	want := slices.Clone((*kernel)[2:])
	records := mount.Records{Dir: t.TempDir(), Kernel: kernel}
	kept := mount.Mount{Path: "/mnt/kept", Source: "server:/kept"}
	records.Add(kept)
	records.Add(mount.Mount{Path: "/mnt/smb", Source: "//server/share"})
	records.Add(mount.Mount{Path: "/mnt/covered", Source: "server:/covered"})
	// as release 0.2.0 writes it
	if err := os.WriteFile(filepath.Join(records.Dir, `mnt\nfs`), []byte("/mnt/nfs\nserver:/export\n"),
		0o600); err != nil {
		t.Fatal(err)
	}
	if err := records.UnmountUnused(t.Context(), []mount.Mount{kept}); err != nil || !slices.Equal(*kernel, want) {
		t.Errorf("%d mounts are left, want %d; error %v", len(*kernel), len(want), err)
	}
	if text, _ := os.ReadFile(filepath.Join(records.Dir, `mnt\kept`)); string(text) != "/mnt/kept\nserver:/kept\n" {
		t.Errorf("the record is %q", text)
	}
}
