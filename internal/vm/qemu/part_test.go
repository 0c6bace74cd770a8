package qemu

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/storage"
)

func TestAnArgumentIsTheSameAsTextAndAsJSON(t *testing.T) {
	a := Argument{
		{"driver", "virtio-blk-pci"}, {"id", "virtio0"}, {"serial", `a,"b`}, {"bootindex", 100}, {"share-rw", true},
	}
	if got, want := a.String(), `virtio-blk-pci,id=virtio0,serial=a,,"b,bootindex=100,share-rw=on`; got != want {
		t.Errorf("text %s\nwant %s", got, want)
	}
	text, err := json.Marshal(Part{KindDevice, a}.Add().Args)
	if want := `{"driver":"virtio-blk-pci","id":"virtio0","serial":"a,\"b","bootindex":100,` +
		`"share-rw":true}`; err != nil || string(text) != want {
		t.Errorf("JSON %s %v\nwant %s", text, err, want)
	}
}

// Migration requires that a hotplugged device has the same address as at a start.
func TestHotpluggedDeviceHasSameAddressAsAtStart(t *testing.T) {
	b := newTestbed(t)
	for _, c := range []struct{ machine, scsihw string }{
		{"pc", scsiSingle}, {"pc", "lsi"}, {"q35", "virtio-scsi-pci"},
	} {
		t.Run(c.machine+" "+c.scsihw, func(t *testing.T) {
			empty := b.spec(100)
			empty.Machine, empty.SCSIController, empty.Disks = withLayout(c.machine), c.scsihw, nil
			full := empty
			full.VMID = 101
			for _, id := range []string{"scsi8", "virtio7"} {
				full.Disks = append(full.Disks, Disk{
					ID: id, Path: b.disk, Format: storage.Raw, ReadOnly: true, WError: "stop", RError: "stop",
				})
			}
			full.NICs = []NIC{{ID: "net6", Device: "e1000", MAC: "BC:24:11:00:00:02"}}

			plugged, started := b.start(t, empty), b.start(t, full)
			parts := slices.Concat(empty.DiskParts(full.Disks[0]), empty.DiskParts(full.Disks[1]),
				empty.NICParts(full.NICs[0]))
			for _, p := range parts {
				if err := plugged.Plug(t.Context(), p.Add().Name, p.Add().Args); err != nil {
					t.Errorf("%s: %v", p.ID(), err)
				}
			}
			if diff := cmp.Diff(tree(t, started), tree(t, plugged)); diff != "" {
				t.Errorf("(-started +plugged):\n%s", diff)
			}
			for _, p := range []*Process{plugged, started} {
				if err := p.Quit(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// tree returns QEMU's devices with their addresses. It sorts them, because QEMU lists them in creation order.
func tree(t *testing.T, p *Process) []string {
	t.Helper()
	var out string
	if err := p.Execute(t.Context(), "human-monitor-command", map[string]string{"command-line": "info qtree"},
		&out); err != nil {
		t.Fatal(err)
	}
	return slices.Sorted(strings.Lines(out))
}
