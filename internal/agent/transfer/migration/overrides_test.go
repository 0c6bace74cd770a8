package migration

import (
	"testing"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestAnOlderTargetGetsTheOverriddenDiskSettings(t *testing.T) {
	const old = ha.LevelContainers
	for name, tt := range map[string]struct {
		level              int
		running, installed string
		thread, discard    bool
		lines              int
	}{
		"upgraded target":    {ha.Level, "10.0.2", "10.0.2", true, true, 0},
		"older target":       {old, "10.0.2", "10.0.13", false, false, 2},
		"safe discards":      {old, "10.0.13", "10.0.13", false, true, 1},
		"an adopted process": {old, "", "10.0.13", false, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			disk := qemu.Disk{ID: "virtio0", Format: storage.QCOW2, IOThread: true, Discard: true}
			runs, lines := qemu.Spec{Disks: []qemu.Disk{disk}}.ForQEMU(qemubug.Parse(tt.running)), 0
			got := specFor(model.Node{Level: tt.level}, runs, tt.installed, func(string, ...any) { lines++ }).Disks[0]
			if got.IOThread != tt.thread || got.Discard != tt.discard || lines != tt.lines {
				t.Errorf("iothread %v, discard %v, %d log lines; want %+v", got.IOThread, got.Discard, lines, tt)
			}
			if !runs.Disks[0].IOThread {
				t.Error("the source's own Spec has changed")
			}
		})
	}
}
