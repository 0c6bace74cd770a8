package dir_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestNewImagesHaveTheStoragesFormatAndPreallocation(t *testing.T) {
	const size = 8 * units.MiB
	image := filepath.Join(t.TempDir(), "empty.raw")
	testutil.Must(t, os.WriteFile(image, make([]byte, units.MiB), 0o600))
	for _, format := range []storage.Format{storage.Raw, storage.QCOW2} {
		for mode, thick := range map[string]bool{"": false, "metadata": false, "falloc": true, "full": true} {
			o := dir.Options{Format: format, Preallocation: mode}
			d := open(t, dir.Config{Name: "nas", Path: t.TempDir(), Options: o})
			grown := testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: size / 2}))(t)
			testutil.Must(t, d.Resize(t.Context(), grown.ID, size, false))
			testutil.Value(d.Import(t.Context(), storage.Allocation{VMID: 100, Size: size}, image))(t)
			for _, v := range testutil.Value(d.List(t.Context()))(t) {
				if v.Format != format || v.Size != size || (v.Used >= size) != thick {
					t.Errorf("%+v: got %+v", o, v)
				}
			}
			if thick {
				_, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 200 << 40})
				if !errors.Is(err, storage.ErrNoSpace) {
					t.Errorf("%+v: a volume beyond the free space: %v", o, err)
				}
			}
		}
	}
}

func TestFilesAreInTheConfiguredDirectories(t *testing.T) {
	path := t.TempDir()
	d := open(t, dir.Config{Name: "nas", Path: path, ISODir: "cds", SnippetDir: "a/b"})
	testutil.Value(d.ReceiveFile(t.Context(), storage.File{Content: storage.ISO, Name: "a.iso"},
		strings.NewReader("x")))(t)
	testutil.Value(d.ReceiveSnippet(t.Context(), storage.File{Name: "u.yaml"}, strings.NewReader("x")))(t)
	for _, file := range []string{"cds/a.iso", "a/b/u.yaml"} {
		testutil.Value(os.Stat(filepath.Join(path, file)))(t)
	}
	all := append(testutil.Value(d.List(t.Context()))(t), testutil.Value(d.ListSnippets(t.Context()))(t)...)
	if len(all) != 2 || all[0].ID != "nas:iso/a.iso" || all[1].ID != "nas:snippets/u.yaml" {
		t.Errorf("got %+v", all)
	}
}

func TestTheDirectoryIsCreatedOnlyAtItsFirstUse(t *testing.T) {
	path := filepath.Join(t.TempDir(), "disk/vms")
	cfg := dir.Config{Name: "nas", Path: path, Content: []string{storage.ISO}}
	cfg.Create = dir.Creation{Record: filepath.Join(t.TempDir(), "seen/nas"), Base: true, Subdirs: true}
	wantAway := func(why string, cfg dir.Config) {
		t.Helper()
		_, err := open(t, cfg).Capacity(t.Context())
		if _, stat := os.Stat(path); !errors.Is(err, storage.ErrUnreachable) || stat == nil {
			t.Errorf("%s: got %v, and the directory exists: %t", why, err, stat == nil)
		}
	}
	forbidden, unmounted := cfg, cfg
	forbidden.Create.Base, unmounted.Mountpoint = false, t.TempDir()
	wantAway("create-base-path 0", forbidden)
	wantAway("nothing is mounted", unmounted)

	testutil.Value(open(t, cfg).Capacity(t.Context()))(t)
	testutil.Value(os.Stat(filepath.Join(path, "template/iso")))(t)
	testutil.Must(t, os.RemoveAll(path))
	wantAway("it disappeared later", cfg)
}
