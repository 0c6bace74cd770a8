package restore

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/testutil"
)

func TestAMountPointIsReplacedOnlyIfTheBackupHasItsData(t *testing.T) {
	const data = "nas:100/vm-100-disk-1.raw"
	const text = "rootfs: nas:100/vm-100-disk-0.raw,size=1G\nmp0: " + data + ",mp=/data,size=1G\n"
	old := testutil.Value(pveconf.ParseKind(model.CT, []byte(text)))(t)
	root, mp0 := backup.Disk{Device: "rootfs", Size: 1 << 30}, backup.Disk{Device: "mp0", Size: 1 << 30}
	for name, tt := range map[string]struct {
		file   []byte
		images []backup.Disk
		lacks  bool
	}{
		"archive":             {vzdump.SavedConfig(old, nil), nil, false},
		"repository":          {vzdump.SavedConfig(old, nil), []backup.Disk{root, mp0}, false},
		"archive of 0.2.0":    {[]byte(text), nil, true},
		"repository of 0.2.0": {[]byte(text), []backup.Disk{root}, true},
	} {
		j := &job{
			replaced: old, saved: testutil.Value(vzdump.ParseSavedConfig(model.CT, tt.file))(t),
			storages: storages.Set{},
		}
		j.Kind, j.VMID, j.conf, j.manifest.Disks = model.CT, 100, j.saved.Config.Clone(), tt.images
		for _, m := range j.conf.Container().Mounts {
			_ = planMount(j, m, 0) // the call fails in its last step, because there is no storage
		}
		_, kept := j.oldVolumes()
		warned := strings.Contains(strings.Join(j.messages, "\n"), "WARN: mp0 (/data) is not in the backup")
		if len(j.volumes) != 2 || slices.Contains(kept, data) != tt.lacks || warned != tt.lacks {
			t.Errorf("%s: %d volumes, kept %q, messages %q", name, len(j.volumes), kept, j.messages)
		}
	}
}
