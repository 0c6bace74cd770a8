package vzdump_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// A guest that was restored from any backup has the same settings after the next backup and restore.
func FuzzSavedConfigAndDefaults(f *testing.F) {
	f.Add([]byte("#text\nmemory: 512\nscsi0: nas:100/vm-100-disk-0.qcow2,size=4G\nlock: backup\nfuture: 1\n[a]\n" +
		"memory: 64\n" +
		"#qmdump#map:scsi0:drive-scsi0:nas:qcow2:\n"))
	f.Add([]byte("hostname: a\nrootfs: local:100/vm-100-disk-0.raw,size=1G\nlxc.idmap: u 0 100000 65536\n"))
	f.Add([]byte("rootfs: nas:a\nmp0: nas:b,mp=/b\nmp1: mp=/c,volume=nas:c,\n"))
	f.Add([]byte("compress: zstd\nprune-backups: keep-last=2,keep-daily=7\nperformance: max-workers=4\nexclude-path: " +
		"/a \"/b c\"\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		if _, _, err := vzdump.ParseDefaults(text); err != nil && !errors.Is(err, model.ErrInvalid) {
			t.Errorf("defaults: got %v, want ErrInvalid", err)
		}
		for _, kind := range []model.GuestKind{model.VM, model.CT} {
			first, err := vzdump.ParseSavedConfig(kind, text)
			if err != nil {
				continue
			}
			file := vzdump.SavedConfig(first.Config, nil)
			second, err := vzdump.ParseSavedConfig(kind, file)
			if err != nil {
				t.Fatalf("%q is saved as %q: %v", text, file, err)
			}
			want, got := first.Config.Values(), second.Config.Values()
			for _, d := range first.Config.BackupDisks() {
				if d.Implicit && strings.Contains(got[d.Key], "backup=1") {
					want[d.Key] = got[d.Key]
				} else if d.Implicit {
					t.Errorf("%q is saved as %q, without backup=1", text, file)
				}
			}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%q is saved as %q:\n%s", text, file, diff)
			}
		}
	})
}
