package qemuvm_test

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestATrimReportsTheDisksThatIgnoreDiscards(t *testing.T) {
	const remedy = "run `sauh vm set 100 --set virtio0=nas:100/a.raw,discard=on,serial=kept` and `sauh vm reboot 100`"
	off := qemu.Disk{ID: "virtio0", Path: t.TempDir() + "/a.raw"}
	on := qemu.Disk{ID: "virtio1", Path: t.TempDir() + "/b.raw", Discard: true}
	cd := qemu.Disk{ID: "ide2", CDROM: true}
	for name, c := range map[string]struct {
		disks []qemu.Disk
		trims bool
		want  string
	}{
		"no disk": {[]qemu.Disk{off, cd, {ID: "efidisk0", Discard: true}}, false, remedy},
		"some disks": {
			[]qemu.Disk{off, on}, true, `{"paths":[],"warnings":["virtio0: discards are turned off; ` + remedy,
		},
		"all disks": {[]qemu.Disk{on, cd}, true, `{"paths":[]}`},
	} {
		t.Run(name, func(t *testing.T) {
			n, _, _ := agenttest.NewStartNode(t)
			n.Put(model.GuestConfigKey("n1", 100), "agent: 1\nvirtio0: nas:100/a.raw,serial=kept\n")
			a := withAgent(n, c.disks...)
			a.Handle("guest-fstrim", func(json.RawMessage) (any, error) {
				return map[string]any{"paths": []any{}}, nil
			})
			got, err := ask(n, "fstrim")
			if !c.trims {
				testutil.WantErrorWith(t, err, model.ErrInvalid, c.want)
			} else if err != nil || !strings.HasPrefix(got, c.want) {
				t.Errorf("got %s, %v", got, err)
			}
			if slices.Contains(a.Commands(), "guest-fstrim") != c.trims {
				t.Errorf("the agent got %v", a.Commands())
			}
		})
	}
}
