package lxc

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

func TestQCOW2VolumesIgnoreDiscardsWhereThatIsSafer(t *testing.T) {
	for version, unmap := range map[string]bool{
		"7.2.22":  true, // without the volume server, zero writes arrive as discards
		"10.0.2":  false,
		"10.0.13": true,
	} {
		e := export{Key: "rootfs", Image: Image{"/srv/a.qcow2", storage.QCOW2}, QEMU: qemubug.Parse(version)}
		nodes := strings.Join(testutil.Value(e.blockdevs(t.Context(), nil))(t), " ")
		if strings.Contains(nodes, "unmap") != unmap {
			t.Errorf("QEMU %s: got %s, want unmap=%v", version, nodes, unmap)
		}
	}
}

func TestTheVolumeServerNeedsNoDiscardsForZeroWrites(t *testing.T) {
	e := Spec{}.export(Mount{Key: "rootfs", Image: Image{"/srv/a.qcow2", storage.QCOW2}})
	e.QEMU = qemubug.Parse("7.2.22")
	nodes := strings.Join(testutil.Value(e.blockdevs(t.Context(), nil))(t), " ")
	if all := e.exposures(Spec{}); len(all) != 1 || all[0].State != qemubug.Avoided ||
		strings.Count(nodes, "unmap") != 1 { // that of the top node, which only passes requests on
		t.Errorf("got %s with %v", nodes, all)
	}
}

func TestALinkedCloneCannotLoseZeroWrites(t *testing.T) {
	m := Mount{Key: "rootfs", Volume: "nas:9/base-9-disk-0.raw/100/vm-100-disk-0.qcow2", Image: Image{"/a", storage.QCOW2}}
	s := Spec{Mounts: []Mount{m}}
	e := s.export(m)
	e.QEMU = qemubug.Parse("10.0.2")
	all := e.exposures(s)
	if slices.ContainsFunc(all, func(x qemubug.Exposure) bool { return x.State == qemubug.Open }) {
		t.Errorf("got %v", all)
	}
}

func TestATrimKnowsWhetherAQCOW2VolumeIgnoresDiscards(t *testing.T) {
	for _, c := range []struct {
		version         string
		served, ignores bool
	}{{"7.2.15", false, false}, {"7.2.15", true, true}, {"10.0.2", false, true}, {"10.0.13", true, false}} {
		e := export{Image: Image{"/srv/a.qcow2", storage.QCOW2}, QEMU: qemubug.Parse(c.version), Served: c.served}
		if err := e.checkDiscards(t.Context()); (err != nil) != c.ignores {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
