package pveconf

import (
	"strings"
	"testing"
)

func TestDiscardDefaultsToOnOnlyForNewDisks(t *testing.T) {
	for line, added := range map[string]bool{
		"scsi0: nas:20": true, "virtio1: nas:0.5,format=raw": true, "sata0: file=nas:0,import-from=/a.vmdk": true,
		"ide0: nas:1": true, "scsi0: nas:20,discard=ignore": false, "scsi0: nas:20,discard=on": false,
		"scsi0: nas:100/vm-100-disk-0.qcow2": false, "scsi0: /dev/sdb": false, "scsi0: nas:20,unknown=1": false,
		"ide2: nas:cloudinit": false, "ide2: none,media=cdrom": false, "efidisk0: nas:1": false,
		"tpmstate0: nas:1": false, "mp0: nas:1,mp=/a": false, "scsihw: lsi": false, "description: nas:1": false,
	} {
		key, want, _ := strings.Cut(line, ": ")
		got := WithDefaultDiscard(key, want)
		if added {
			want += ",discard=on"
		}
		if got != want {
			t.Errorf("%s: got %q, want %q", key, got, want)
		}
	}
}
