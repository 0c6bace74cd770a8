package migration_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestAnOlderTargetGetsQCOW2OnNFSOnlyIfItMountsTheExport(t *testing.T) {
	const old, mounted, direct = ha.LevelNFSMigration - 1, "/mnt/pve/vms/disk", "nfs://10.0.0.9/vms/disk"
	for name, tt := range map[string]struct {
		level      int
		storage    string
		format     storage.Format
		targetPath string
		refused    bool
	}{
		"QEMU's client": {old, "vms", storage.QCOW2, direct, true},
		"no answer":     {old, "vms", storage.QCOW2, "", true},
		"mounted":       {old, "vms", storage.QCOW2, mounted, false},
		"raw":           {old, "vms", storage.Raw, direct, false},
		"directory":     {old, "nas", storage.QCOW2, "", false},
		"upgraded":      {ha.Level, "vms", storage.QCOW2, direct, false},
	} {
		t.Run(name, func(t *testing.T) {
			n, volume := agenttest.NewNode(t), tt.storage+":100/vm-100-disk-0."+string(tt.format)
			n.Put(state.StorageCfgKey, "nfs: vms\n\tserver 127.0.0.1\n\texport /vms\n\ndir: nas\n\tpath /nas\n\tshared 1\n")
			d := n.Member.MigrationSource
			d.Peers = n.Receiver(func(w http.ResponseWriter, r *http.Request) {
				if tt.targetPath == "" || r.URL.Path != "/api2/json/nodes/n2/storage/vms/content/"+volume {
					w.WriteHeader(http.StatusInternalServerError)
					return
				}
				fmt.Fprintf(w, `{"data":{"path":%q}}`, tt.targetPath)
			})
			spec := agenttest.RunningSpec(qemu.Disk{ID: "scsi0", Volume: volume, Path: mounted, Format: tt.format})
			err := d.CheckNFS(t.Context(), spec, model.Node{Name: "n2", Level: tt.level})
			if (err != nil) != tt.refused || err != nil && !strings.Contains(err.Error(), "upgrade the node") {
				t.Errorf("got %v, want refused = %v", err, tt.refused)
			}
		})
	}
}
